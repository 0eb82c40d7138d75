package replicahost

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

const (
	// erasePeriod is the precision of file.delete.delay.ms.
	erasePeriod = time.Second
	// eraseRetry is the pause after the erasure of a log has failed.
	eraseRetry = 30 * time.Second
	// A journal of packed partitions is erased as often as the topics ask for, within these bounds.
	journalPauseMin = 5 * time.Second
	journalPauseMax = 20 * time.Second
	// eraseBytesPerSecond bounds how fast a broker reads, and so writes, the files that it rewrites.
	eraseBytesPerSecond = 64 << 20
	// eraseSlice is how long erasure works between two pauses.
	eraseSlice = 10 * time.Millisecond
	// eraseSpareBytes is the free space that a rewrite leaves to others.
	eraseSpareBytes = 1 << 20
)

const eraseFailed = "deleted records cannot be erased from the files yet"

// eraseLater makes Host.erase visit the replica.
func (p *Replica) eraseLater() { p.host.discarded.add(p) }

// noteEraseWait lets a topic's file.delete.delay.ms apply to the journals.
func (h *Host) noteEraseWait(s *brokercfg.TopicSettings) {
	wait := int64(s.Log.EraseWait())
	for old := h.journalWait.Load(); wait < old && !h.journalWait.CompareAndSwap(old, wait); {
		old = h.journalWait.Load()
	}
}

// erase takes deleted records out of the files: those of one log after the other, and then those of the journals.
func (h *Host) erase() {
	tick := h.pace.New(erasePeriod)
	defer tick.Stop()
	var journalsErased time.Time
	for woken(h, tick.C) {
		budget := &eraseBudget{ctx: h.ctx, since: time.Now()}
		for p := range h.discarded.take() {
			if p.erase(budget) {
				p.eraseLater()
			}
			if budget.Pace(0) != nil {
				return
			}
		}
		if time.Since(journalsErased) >= max(time.Duration(h.journalWait.Load()), journalPauseMin) {
			h.eraseJournals(budget)
			journalsErased = time.Now()
		}
		tick.Again()
	}
}

// erase erases what is due in the replica's log, and reports whether something is left.
func (p *Replica) erase(budget *eraseBudget) (left bool) {
	if budget.dir = p.dir.Load(); budget.dir.Failure() != nil {
		return false
	}
	if time.Now().Before(p.eraseAfter) {
		return true
	}
	left, err := p.log.Erase(budget)
	if err == nil || errors.Is(err, partition.ErrClosed) || p.log.Err() != nil || p.host.ctx.Err() != nil {
		return left
	}
	p.eraseAfter = time.Now().Add(eraseRetry)
	if !p.reportDamage(err) {
		p.host.log.Warn(eraseFailed, "topic", p.topic, "partition", p.key.Index, "err", err)
	}
	return true
}

func (h *Host) eraseJournals(budget *eraseBudget) {
	for _, budget.dir = range h.dirs.Online() {
		if err := budget.dir.Journal().Erase(budget); err != nil && h.ctx.Err() == nil {
			h.log.Warn(eraseFailed, "dir", budget.dir.Path(), "err", err)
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

func (b *eraseBudget) Reserve(bytes int64) error {
	if _, usable := b.dir.Size(); b.dir.Full() || (usable >= 0 && usable < bytes+eraseSpareBytes) {
		return fmt.Errorf("no free space for a copy of %d bytes", bytes)
	}
	return nil
}

func (b *eraseBudget) Pace(bytes int) error {
	b.bytes += int64(bytes)
	worked, allowed := time.Since(b.since), time.Duration(b.bytes)*time.Second/eraseBytesPerSecond
	if max(worked, allowed) < eraseSlice {
		return nil
	}
	err := retry.Sleep(b.ctx, max(min(worked, erasePeriod), allowed-worked))
	b.since, b.bytes = time.Now(), 0
	return err
}
