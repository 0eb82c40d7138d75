package server

import (
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// readHistory starts a goroutine that reads the log for a learner that is further behind than the history in memory.
//
// The learner gets a snapshot instead if the entries exceed both a peer's queue and half the tree's size. With a lower
// limit, the entries that are written while one snapshot is sent could call for the next, without end.
//
// If the learner reconnects during the read with the same log (Base and Tails), the result serves its new session.
// Otherwise a slow read would be repeated forever.
func (s *loop) readHistory(w zab.HistoryWanted) {
	if read := s.historyReads[w.To]; read != nil && read.Base == w.Base && slices.Equal(read.Tails, w.Tails) {
		read.Session = w.Session
		return
	}
	if s.historyReads == nil {
		s.historyReads = make(map[zab.ServerID]*zab.HistoryWanted)
	}
	read := &w
	s.historyReads[w.To] = read
	bytesMax := max(s.cfg.PeerQueueBytesMax, s.treeBytes()/2)
	wanted := w // the goroutine's own copy, since the loop may change read.Session
	s.goroutines.Go(func() {
		from, entries, err := s.disk.store.Load().MissingEntries(&wanted, bytesMax)
		if err != nil {
			s.log.Warn("log not read for a learner, which gets a snapshot", "peer", wanted.To, "err", err)
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			if s.historyReads[read.To] == read {
				delete(s.historyReads, read.To)
			}
			if len(entries) > 0 {
				s.peers.Link(read.To).RaiseLimit(bytesMax + s.zab.WindowBytes())
			}
			if d, ok := errors.AsType[*txnlog.Damage](err); ok {
				s.onDamage(d)
			}
			s.zab.HistoryRead(read.To, read.Session, from, entries)
		}})
	})
}

// treeBytes returns the approximate size of a snapshot.
func (s *Server) treeBytes() int { return int(s.tree.Load().Stats().DataBytes) }

// sendSnapshot gives the protocol a snapshot for a learner.
func (s *loop) sendSnapshot(w zab.SnapshotWanted) {
	h := s.snapshots.pin(s.cfg.TreeMembership(s.tree.Load()))
	s.unsentSnapshots = append(s.unsentSnapshots, h)
	s.zab.SnapshotTaken(w.To, w.Session, h)
}
