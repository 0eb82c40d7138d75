package server

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

var errKilled = errors.New("zk: the server was killed")

// diskWrite is a durable write, and the messages to send once it is durable.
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

// makeDurable performs one write, and then queues the messages that waited for it.
func (s *Server) makeDurable(w diskWrite) event {
	began := time.Now()
	err := s.persist(w.write)
	s.stats.synced(w.write, time.Since(began))
	if err == nil && s.cfg.killed != nil && s.cfg.killed.Load() {
		err = errKilled // the write may have followed the cloning of the disk
	}
	if err != nil {
		err = fmt.Errorf("zk: write %v: %w", w.write.Kind, err)
	} else {
		for i := range w.afterSync { // acks and the like; a learner's catch-up data does not wait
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

// snapshotIfDue starts a snapshot when enough has been applied since the last one. It does not while the tree's digest
// is disputed, because a snapshot would make a wrong tree permanent.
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
	defer snap.release() // in case writing never began
	z := snap.Zxid()
	began := time.Now()
	err := s.store.SaveSnapshot(z, func(w io.Writer) error { return snap.writeTo(w) })
	s.stats.saved(z, time.Since(began), err)
	if err == nil && s.cfg.PurgeInterval == 0 {
		err = s.store.Purge(s.cfg.SnapRetainCount)
	}
	s.inbox.push(event{kind: eventSnapshotted, zxid: z, err: err})
}

// purgeIfDue starts a goroutine that removes old snapshots, if a purge interval is set: first right after the
// start, since the process may not live for a whole interval.
func (s *loop) purgeIfDue(now time.Duration) {
	if s.snapshotting || s.cfg.PurgeInterval <= 0 || now < s.purgeAt {
		return
	}
	s.snapshotting, s.purgeAt = true, now+min(s.cfg.PurgeInterval, math.MaxInt64-now) // excludes a snapshot meanwhile
	s.goroutines.Go(func() {
		if err := s.store.Purge(s.cfg.SnapRetainCount); err != nil {
			s.log.Error("old snapshots not removed", "err", err)
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) { s.snapshotting = false }})
	})
}

// onSnapshotted handles the end of a snapshot. A failed snapshot costs only disk space: the log stays complete, and the
// next snapshot is tried when it is due.
func (s *loop) onSnapshotted(e *event) {
	s.snapshotting = false
	if e.err != nil {
		s.log.Error("snapshot not saved", "zxid", e.zxid, "err", e.err)
		return
	}
	s.peer.Compact(e.zxid)
}

// readHistory starts a goroutine that reads the log for a learner that is further behind than the history in memory. A
// snapshot is better if the entries exceed both a peer's queue and half the tree's size. Fewer entries may be those
// written while a snapshot was sent, and another snapshot would take as long.
//
// The read may outlast the learner's wait. Its result then serves the learner's new session, or the log would be read
// again and again.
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
