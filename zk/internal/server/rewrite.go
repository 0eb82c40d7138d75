package server

import (
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Files can decay while the server runs, and the next start would fail on them. But memory still holds their content,
// so the server can write them again. It forgets nothing, and keeps its vote.
//
//  1. A background scan (scrub), or any other read, reports the damage (onDamage).
//  2. A goroutine saves a snapshot, while the loop collects the entries that it applies meanwhile (beginRewrite).
//  3. Between two writes, the disk goroutine replaces the damaged files by that snapshot and those entries
//     (finishRewrite).

// onDamage takes note of damaged files whose content the server has in memory.
func (s *loop) onDamage(found ...*txnlog.Damage) {
	for _, d := range found {
		if !slices.ContainsFunc(s.damageToRewrite, func(known *txnlog.Damage) bool { return known.Path == d.Path }) {
			s.damageToRewrite = append(s.damageToRewrite, d)
		}
	}
}

// rewrite is a replacement of damaged files that is in progress.
type rewrite struct {
	found     []*txnlog.Damage
	tree      *tree.Tree
	memory    txnlog.Memory // its entries are those that have been applied since the snapshot
	saveEnded bool          // the attempt to save the snapshot has ended, with err
	err       error
}

// rewriteIfDue begins or finishes a rewrite. It does either only while memory holds exactly what is durable. If the
// rewrite fails, the next scrub finds the damage again.
func (s *loop) rewriteIfDue() {
	if s.diskTaskRunning {
		return
	}
	if s.rewrite != nil {
		s.continueRewrite(s.rewrite)
		return
	}
	if len(s.damageToRewrite) == 0 || s.snapshots.busy || !s.memoryIsTrusted() {
		return
	}
	if _, ok := s.durableUnapplied(); ok {
		s.beginRewrite()
	}
}

// continueRewrite finishes or abandons a rewrite, once the attempt to save its snapshot has ended.
func (s *loop) continueRewrite(job *rewrite) {
	if !job.saveEnded {
		return
	}
	if job.err != nil {
		s.diskLog.Error(rewriteFailed, "damage", job.damage(), "err", job.err, "cure", diskCure)
	}
	treeReplaced := job.tree != s.tree.Load()
	if job.err != nil || treeReplaced || !s.memoryIsTrusted() {
		s.rewrite = nil
		s.snapshots.busy = false
		return
	}

	if entries, ok := s.durableUnapplied(); ok {
		job.memory.Entries = append(job.memory.Entries, entries...)
		s.finishRewrite(job)
	}
}

// memoryIsTrusted reports whether the state in memory may replace files: no peer disputes the tree's digest, and the
// protocol has not failed.
func (s *loop) memoryIsTrusted() bool { return !s.digests.Disputed() && s.role.State != zab.Failed }

// durableUnapplied returns the durable entries that follow the tree's state. ok is false while a write is outstanding,
// or while the tree lacks entries that the protocol has delivered.
func (s *loop) durableUnapplied() (entries []zab.Entry, ok bool) {
	// rec.Snapshot is the zxid of the last delivered entry, and rec.Entries are the durable entries after it.
	rec, noWriteOutstanding := s.zab.Recovered()
	return rec.Entries, noWriteOutstanding && rec.Snapshot == s.applied
}

const rewriteFailed = "the server's files are damaged, and it could not write new ones yet"

func (job *rewrite) damage() (all error) {
	for _, d := range job.found {
		all = errors.Join(all, d)
	}
	return all
}

// beginRewrite starts the goroutine that saves a rewrite's snapshot. The server keeps acknowledging writes meanwhile.
func (s *loop) beginRewrite() {
	job := &rewrite{found: s.damageToRewrite, tree: s.tree.Load()}
	snap := s.snapshots.pin(nil)
	z := s.applied
	job.memory.Applied = z
	s.rewrite = job
	s.damageToRewrite = nil
	s.snapshots.busy = true
	s.goroutines.Go(func() {
		defer snap.Release()
		err := s.disk.store.Load().PrepareRewrite(job.found, z, snap.Stream, time.Now())
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			job.saveEnded = true
			job.err = err
			s.rewriteIfDue()
		}})
	})
}

// finishRewrite has the disk goroutine put new files in the place of the damaged ones.
func (s *loop) finishRewrite(job *rewrite) {
	s.rewrite = nil
	damage := job.damage()
	s.startDiskTask(func() { job.err = s.disk.store.Load().Rewrite(job.found, job.memory, time.Now()) }, func(s *loop) {
		s.snapshots.busy = false
		if job.err != nil {
			s.diskLog.Error(rewriteFailed, "damage", damage, "err", job.err, "cure", diskCure)
			return
		}
		s.damageToRewrite = nil // reports made meanwhile concern the old files, or the next scrub repeats them
		if s.votersKnown {      // the file of voters may have been among the damaged ones
			s.votersKnown = false
			s.setVoters(s.voters)
		}
		s.stats.Repairs.Add(1)
		s.log.Error("the server's files were damaged: it has set them aside, and written new ones from memory", "damage", damage, "directory", s.cfg.DataDir)
	})
}

// scrubPauseBytes sets the pause between two passes of the scrub: the time that it would take to read so much.
const scrubPauseBytes = 600 << 20

// scrub is the goroutine that reads the server's files slowly, again and again. Its first pause is a tenth of the
// others, since the process may not live long.
func (s *Server) scrub() {
	rate := s.cfg.ScrubBytesPerSecond
	if rate < 0 { // the scrub is turned off
		return
	}
	takes := func(bytes int) time.Duration {
		return time.Duration(float64(bytes) / float64(rate) * float64(time.Second))
	}
	owed := 0 // bytes read since the last sleep
	pace := func(bytes int) error {
		owed += bytes
		if takes(owed) < beat.IdlePeriod { // short sleeps add up to one longer sleep
			return s.ctx.Err()
		}
		sleep := takes(owed)
		owed = 0
		return retry.Sleep(s.ctx, sleep)
	}

	pause := min(max(takes(scrubPauseBytes), time.Second), time.Hour)
	for wait := pause / 10; retry.Sleep(s.ctx, beat.Within(wait)) == nil; wait = pause {
		s.pace.WaitWhileIdle(s.ctx)
		store := s.disk.store.Load()
		repairs := s.stats.Repairs.Load()
		if found := store.Scrub(pace); len(found) > 0 {
			s.inbox.push(event{kind: eventCall, call: func(s *loop) {
				if s.disk.store.Load() == store && s.stats.Repairs.Load() == repairs { // otherwise the damaged files are already replaced
					s.onDamage(found...)
				}
			}})
		}
	}
}
