package upkeep

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

const (
	// erasePeriod is the precision of file.delete.delay.ms.
	erasePeriod = time.Second
	// eraseRetry is the pause after the erasure of a log has failed.
	eraseRetry = 30 * time.Second
	// These bound the time between two erasures of the journals; see eraser.
	journalPauseMin = 5 * time.Second
	journalPauseMax = 20 * time.Second
	// eraseBytesPerSecond bounds how fast a broker reads, and so writes, the files that it rewrites.
	eraseBytesPerSecond = 64 << 20
	// eraseSlice is how long erasure works between two pauses.
	eraseSlice = 10 * time.Millisecond
)

const eraseFailed = "deleted records cannot be erased from the files yet"

// eraser removes the bytes of deleted records from the disk. Raising a log's start offset only hides records: they stay
// in its first segment, or in the journal, the file that a directory's small ("packed") partitions share. The eraser
// rewrites those files within the topic's file.delete.delay.ms.
type eraser struct {
	ctx  context.Context
	log  *slog.Logger
	pace *beat.Pace
	dirs *logdir.Set

	replicas wake.Set[*Replica] // their files may hold deleted records
	// journalWait is the time between two erasures of the journals, in nanoseconds. It begins at journalPauseMax, and
	// only falls: to the shortest wait that a replica's topic has asked for.
	journalWait atomic.Int64
}

// lowerJournalWait lets a topic's file.delete.delay.ms apply to the journals.
func (e *eraser) lowerJournalWait(s *brokercfg.TopicSettings) {
	wait := int64(s.Log.EraseWait())
	for {
		least := e.journalWait.Load()
		if wait >= least || e.journalWait.CompareAndSwap(least, wait) {
			return
		}
	}
}

func (e *eraser) journalPause() time.Duration {
	return max(time.Duration(e.journalWait.Load()), journalPauseMin)
}

// run erases one log after the other, and then the journals, until the context ends.
func (e *eraser) run() {
	tick := e.pace.New(erasePeriod)
	defer tick.Stop()
	var journalsErased time.Time
	for wake.Wait(e.ctx, tick.C) {
		budget := &eraseBudget{ctx: e.ctx, since: time.Now()}
		for p := range e.replicas.Take() {
			if left := e.erase(p, budget); left {
				e.replicas.Add(p)
			}
			if budget.Pace(0) != nil { // pauses if that is due, and fails when the context ends
				return
			}
		}

		if time.Since(journalsErased) >= e.journalPause() {
			e.eraseJournals(budget)
			journalsErased = time.Now()
		}
		tick.Again()
	}
}

// erase erases what is due in the replica's log, and reports whether something is left.
func (e *eraser) erase(p *Replica, budget *eraseBudget) (left bool) {
	budget.dir = p.Dir()
	if budget.dir.Failure() != nil {
		return false
	}
	if time.Now().Before(p.eraseAfter) {
		return true
	}

	left, err := p.Log.Eraser.Erase(budget)
	if !p.isNewError(err) || e.ctx.Err() != nil { // success, a closed or failed log, or a shutdown
		return left
	}

	p.eraseAfter = time.Now().Add(eraseRetry)
	if isDamage := p.ReportDamage(err); !isDamage {
		e.log.Warn(eraseFailed, "topic", p.Topic, "partition", p.Key.Index, "err", err)
	}
	return true
}

func (e *eraser) eraseJournals(budget *eraseBudget) {
	for _, dir := range e.dirs.Online() {
		budget.dir = dir
		if err := budget.dir.Journal().Erase(budget); err != nil && e.ctx.Err() == nil {
			e.log.Warn(eraseFailed, "dir", budget.dir.Path(), "err", err)
		}
	}
}

// eraseBudget implements packfs.Budget. Erasure works for half of the time at most, stays below eraseBytesPerSecond,
// and does not fill a disk.
type eraseBudget struct {
	ctx   context.Context
	dir   *logdir.Dir // that is being worked on
	since time.Time   // the end of the last pause
	bytes int64       // handled since then
}

func (b *eraseBudget) Reserve(bytes int64) error { return b.dir.CheckSpace(bytes) }

// Pace counts bytes that were handled. Once an eraseSlice of work has added up, it sleeps for as long as the work took
// (at most erasePeriod), or longer if the rate demands that.
func (b *eraseBudget) Pace(bytes int) error {
	b.bytes += int64(bytes)
	worked := time.Since(b.since)
	timeAtRate := time.Duration(b.bytes) * time.Second / eraseBytesPerSecond
	if max(worked, timeAtRate) < eraseSlice {
		return nil
	}

	pauseForWork := min(worked, erasePeriod)
	pauseForRate := timeAtRate - worked
	err := retry.Sleep(b.ctx, max(pauseForWork, pauseForRate))
	b.since = time.Now()
	b.bytes = 0
	return err
}
