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
		if !slices.ContainsFunc(s.damage, func(known *txnlog.Damage) bool { return known.Path == d.Path }) {
			s.damage = append(s.damage, d)
		}
	}
}

// rewrite is a replacement of damaged files that is in progress.
type rewrite struct {
	found  []*txnlog.Damage
	tree   *tree.Tree
	memory txnlog.Memory // its entries are those that have been applied since the snapshot
	saved  bool
	err    error
}

// rewriteIfDue begins or finishes a rewrite. It does either only while memory holds exactly what is durable. If the
// rewrite fails, the next scrub finds the damage again.
func (s *loop) rewriteIfDue() {
	m := s.rewrite
	untrusted := s.digests.Disputed() || s.role.State == zab.Failed
	cannotBegin := len(s.damage) == 0 || s.snapshots.busy || untrusted
	mustAbandon := func() bool { return m.err != nil || m.tree != s.tree.Load() || untrusted }
	switch {
	case m == nil && cannotBegin:
		return
	case m != nil && !m.saved, s.taskRunning:
		return
	case m != nil && mustAbandon():
		s.rewrite, s.snapshots.busy = nil, false
		if m.err != nil {
			s.log.Error(rewriteFailed, "damage", m.damage(), "err", m.err)
		}
		return
	}
	rec, idle := s.zab.Recovered()
	switch {
	case !idle || rec.Snapshot != s.applied:
	case m == nil:
		s.beginRewrite()
	default:
		m.memory.Entries = append(m.memory.Entries, rec.Entries...)
		s.finishRewrite(m)
	}
}

const rewriteFailed = "the server's files are damaged, and it could not write new ones yet"

func (m *rewrite) damage() (all error) {
	for _, d := range m.found {
		all = errors.Join(all, d)
	}
	return all
}

// beginRewrite starts the goroutine that saves a rewrite's snapshot. The server keeps acknowledging writes meanwhile.
func (s *loop) beginRewrite() {
	m, snap, z := &rewrite{found: s.damage, tree: s.tree.Load()}, s.snapshots.pin(nil), s.applied
	m.memory.Applied = z
	s.rewrite, s.damage, s.snapshots.busy = m, nil, true
	s.goroutines.Go(func() {
		defer snap.Release()
		err := s.disk.store.Load().PrepareRewrite(m.found, z, snap.Stream, time.Now())
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			m.saved, m.err = true, err
			s.rewriteIfDue()
		}})
	})
}

// finishRewrite has the disk goroutine put new files in the place of the damaged ones.
func (s *loop) finishRewrite(m *rewrite) {
	s.rewrite = nil
	damage := m.damage()
	s.startDiskTask(func() { m.err = s.disk.store.Load().Rewrite(m.found, m.memory, time.Now()) }, func(s *loop) {
		s.snapshots.busy = false
		if m.err != nil {
			s.log.Error(rewriteFailed, "damage", damage, "err", m.err)
			return
		}
		s.damage = nil   // reports made meanwhile concern the old files, or the next scrub repeats them
		if s.votersSet { // the file of voters may have been among the damaged ones
			s.votersSet = false
			s.setVoters(s.voters)
		}
		s.stats.Repairs.Add(1)
		s.log.Error("the server's files were damaged: it has set them aside, and written new ones from memory", "damage", damage, "directory", s.cfg.Directory())
	})
}

// scrubPauseBytes sets the pause between two passes of the scrub: the time that it would take to read so much.
const scrubPauseBytes = 600 << 20

// scrub is the goroutine that reads the server's files slowly, again and again. Its first pause is a tenth of the
// others, since the process may not live long.
func (s *Server) scrub() {
	rate := s.cfg.ScrubBytesPerSecond
	if rate < 0 {
		return
	}
	takes := func(bytes int) time.Duration {
		return time.Duration(float64(bytes) / float64(rate) * float64(time.Second))
	}
	owed := 0
	pace := func(bytes int) error {
		owed += bytes
		if takes(owed) < beat.IdlePeriod {
			return s.ctx.Err()
		}
		defer func() { owed = 0 }()
		return retry.Sleep(s.ctx, takes(owed))
	}
	pause := min(max(takes(scrubPauseBytes), time.Second), time.Hour)
	for wait := pause / 10; retry.Sleep(s.ctx, beat.Within(wait)) == nil; wait = pause {
		s.pace.WaitWhileIdle(s.ctx)
		store, repairs := s.disk.store.Load(), s.stats.Repairs.Load()
		if found := store.Scrub(pace); len(found) > 0 {
			s.inbox.push(event{kind: eventCall, call: func(s *loop) {
				if s.disk.store.Load() == store && s.stats.Repairs.Load() == repairs { // otherwise the damaged files are already replaced
					s.onDamage(found...)
				}
			}})
		}
	}
}
