package server

import (
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A leader must send a joining learner the entries that it lacks. Package zab has only the newest ones in memory, its
// window, and does no I/O. For a learner that is further behind, zab asks the loop for entries from the log on disk
// (readHistory). If it gets none, it asks for a snapshot (sendSnapshot).
//
// In both requests, To is the learner, and Session identifies one attempt of that learner to join.

// readHistory reads the entries that a learner lacks on a new goroutine, and then passes them to zab on the loop.
//
// It passes none if they exceed both PeerQueueBytesMax and half the tree's size, so that the learner gets a snapshot.
// The limit grows with the tree because a large snapshot takes long to send. If the entries that are written meanwhile
// exceeded the limit, the learner would need one snapshot after another.
//
// A learner may time out during a slow read, and join again. If Base and Tails, which describe its log, are unchanged,
// the running read serves the new session. A new read would only make the learner time out again.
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
			s.diskLog.Warn("log not read for a learner, which gets a snapshot", "peer", wanted.To, "err", err)
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			if s.historyReads[read.To] == read {
				delete(s.historyReads, read.To)
			}
			if len(entries) > 0 {
				// zab will send these entries and its whole window at once, which must not overflow the link's queue.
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

// sendSnapshot pins the tree's present version, and gives it to zab as the snapshot for a learner. zab ignores it if
// the learner's session has ended. So it is also noted in unsentSnapshots, where drain releases it unless it was sent.
func (s *loop) sendSnapshot(w zab.SnapshotWanted) {
	h := s.snapshots.pin(s.cfg.TreeMembership(s.tree.Load()))
	s.unsentSnapshots = append(s.unsentSnapshots, h)
	s.zab.SnapshotTaken(w.To, w.Session, h)
}
