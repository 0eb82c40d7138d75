package server

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

var errKilled = errors.New("zk: the server was killed")

// diskWrite is one durable write and what may leave once it is one.
type diskWrite struct {
	write     *zab.Write
	afterSync []zab.Message
}

// writeDisk is the goroutine that makes writes durable, one at a time, in the
// order in which the protocol wants them. It ends when its channel is closed.
func (s *Server) writeDisk() {
	for w := range s.disk {
		e := s.makeDurable(w)
		s.flushLinks(true, 0)
		s.inbox.push(e)
	}
}

// makeDurable does one write and queues what may leave once it is durable.
func (s *Server) makeDurable(w diskWrite) event {
	began := time.Now()
	err := s.persist(w.write)
	s.stats.synced(w.write, time.Since(began))
	if err == nil && s.cfg.killed != nil && s.cfg.killed.Load() {
		err = errKilled // it may have come after the disk was cloned
	}
	if err != nil {
		err = fmt.Errorf("zk: write %v: %w", w.write.Kind, err)
	} else {
		for i := range w.afterSync { // acknowledgements and the like: what a learner is brought up to date with leaves at once
			if l := s.link(w.afterSync[i].To); l != nil {
				l.sendZab(&w.afterSync[i])
			}
		}
	}
	return event{kind: eventPersisted, write: w.write.ID, err: err}
}

func (s *Server) persist(w *zab.Write) error {
	switch w.Kind {
	case zab.WriteEntries:
		return s.store.Append(w.Entries)
	case zab.WriteAcceptedEpoch, zab.WriteCurrentEpoch:
		return s.store.SetEpochs(w.Epochs)
	case zab.WriteTruncate:
		if err := s.setAside(txnlog.Tail{After: w.Truncate, Committed: w.Committed}); err != nil {
			return err
		}
		return s.store.Truncate(w.Truncate)
	case zab.WriteSnapshot:
		if err := s.setAside(txnlog.Tail{After: w.Truncate, Gaps: gapsOf(w.Snapshot), Committed: w.Committed}); err != nil {
			return err
		}
		snap := &snapshotHandle{snap: w.Snapshot.(*installedSnapshot).tree.Snapshot()}
		return s.store.InstallSnapshot(w.Truncate, snap.Zxid(), snap.writeTo)
	}
	return fmt.Errorf("unknown kind %d", w.Kind)
}

// snapshotIfDue starts a snapshot when enough was applied since the last one,
// unless the tree may be wrong: on disk it would be wrong for good.
func (s *loop) snapshotIfDue() {
	if s.snapshotting || s.poll.disputed || s.appliedSince < s.cfg.SnapCount && s.appliedBytes < s.cfg.SnapBytes {
		return
	}
	s.snapshotting, s.appliedSince, s.appliedBytes = true, 0, 0
	snap := s.newSnapshot(nil)
	s.goroutines.Go(func() { s.saveSnapshot(snap) })
}

// saveSnapshot is the goroutine that writes one snapshot beside the log.
func (s *Server) saveSnapshot(snap *snapshotHandle) {
	defer snap.release() // if it was not even begun
	z := snap.Zxid()
	began := time.Now()
	err := s.store.SaveSnapshot(z, func(w io.Writer) error { return snap.writeTo(w) })
	s.stats.saved(z, time.Since(began), err)
	if err == nil && s.cfg.PurgeInterval == 0 {
		err = s.store.Purge(s.cfg.SnapRetainCount)
	}
	s.inbox.push(event{kind: eventSnapshotted, zxid: z, err: err})
}

// purgeIfDue starts a goroutine that removes old snapshots, at its time if there
// is one for that.
func (s *loop) purgeIfDue(now time.Duration) {
	if s.snapshotting || s.cfg.PurgeInterval <= 0 || now-s.purgedAt < s.cfg.PurgeInterval {
		return
	}
	s.snapshotting, s.purgedAt = true, now // not both at a time
	s.goroutines.Go(func() {
		if err := s.store.Purge(s.cfg.SnapRetainCount); err != nil {
			s.log.Error("old snapshots not removed", "err", err)
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) { s.snapshotting = false }})
	})
}

// onSnapshotted hears of it. A snapshot that failed is no loss but of space: the
// log stays whole, and the next one is tried when it is due.
func (s *loop) onSnapshotted(e *event) {
	s.snapshotting = false
	if e.err != nil {
		s.log.Error("snapshot not saved", "zxid", e.zxid, "err", e.err)
		return
	}
	s.peer.Compact(e.zxid)
}

// readHistory starts a goroutine that reads the log for a learner which was away
// for longer than the history in memory goes back. More than a peer's queue takes,
// and than half of what the tree has, is better sent as a snapshot. Less may be what
// was written while one was sent: another one would take as long.
//
// It may take longer than the learner waits. What is being read is then for the session
// that it has begun meanwhile, or it would be read again and again.
func (s *loop) readHistory(w zab.HistoryWanted) {
	if r := s.reading[w.To]; r != nil && r.Base == w.Base && slices.Equal(r.Tails, w.Tails) {
		r.Session = w.Session
		return
	}
	if s.reading == nil {
		s.reading = make(map[zab.ServerID]*zab.HistoryWanted)
	}
	r := &w
	s.reading[w.To] = r
	bytesMax := max(s.cfg.PeerQueueBytesMax, s.treeBytes()/2)
	lacks := w
	s.goroutines.Go(func() {
		from, entries, err := s.store.Behind(&lacks, bytesMax)
		if err != nil {
			s.log.Warn("log not read for a learner, which gets a snapshot", "peer", lacks.To, "err", err)
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			if s.reading[r.To] == r {
				delete(s.reading, r.To)
			}
			if len(entries) > 0 {
				s.link(r.To).expect(bytesMax + s.peer.WindowBytes())
			}
			s.peer.HistoryRead(r.To, r.Session, from, entries)
		}})
	})
}
