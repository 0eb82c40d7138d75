package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// startWait is how long a server that has started holds up an election for voters that it has not heard yet.
const startWait = 3 * time.Second

// asidePruneInterval is the time between two looks at the age of what was set aside.
const asidePruneInterval = time.Hour

// asideState is the loop's.
type asideState struct {
	diverged *zab.DivergedError // why the peer has failed, until startOver has replaced it
	pruneAt  time.Duration      // since started
	awaited  []zab.ServerID     // voters that elections have been waiting for since the start
}

// noteGap has a new leader record that its epoch has skipped others.
func (s *loop) noteGap() {
	last := s.lead.history
	if last == 0 || s.role.Epoch-last.Epoch() < zab.EpochGapMin {
		return
	}
	old := s.tree.Load().Property(gapsProperty)
	value := append([]byte(nil), old[max(0, len(old)-(gapsMax-1)*gapBytes):]...)
	value = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(value, uint64(last)), s.role.Epoch)
	s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: gapsProperty, Value: value})
}

// pruneAsideIfDue enforces the age limit, first right after the start.
func (s *loop) pruneAsideIfDue(now time.Duration) {
	if now >= s.pruneAt && s.writing == nil {
		s.pruneAt = now + asidePruneInterval
		s.pruneAside()
	}
}

// noteAwaited logs that an election waits for voters.
func (s *loop) noteAwaited() {
	awaited := s.peer.Awaited()
	if len(awaited) > 0 && len(s.awaited) == 0 {
		s.log.Info("this server has just started, and waits for all voters before it helps to elect a leader", "missing", awaited, "at most", startWait)
	}
	s.awaited = awaited
}

// mayStartOver reports whether the peer has failed because a leader of this very ensemble has another history. If so,
// startOver will replace the peer. A leader that does not show its ensemble gets nothing removed (R16).
func (s *loop) mayStartOver(err error) bool {
	d, ok := errors.AsType[*zab.DivergedError](err)
	if !ok {
		return false
	}
	card, connected := s.cards[d.Leader]
	if connected && !s.sameEnsemble(card) {
		return false
	}
	s.diverged = d
	return true
}

// startOver sets aside what the leader lacks, empties the data directory and the tree, and joins the ensemble again
// with nothing. It waits until nobody else writes to the directory.
func (s *loop) startOver() {
	d := s.diverged
	if d == nil || s.writing != nil || s.snapshotting {
		return
	}
	s.diverged = nil
	rec, _ := s.peer.Recovered()
	if !s.sameEnsemble(s.cards[d.Leader]) {
		s.startProtocol(rec) // the leader has gone meanwhile: the next one decides
		return
	}
	err := s.setAside(txnlog.Tail{After: d.After, Gaps: gapsOf(d.Snapshot), Committed: d.Committed, Epoch: d.Epoch})
	if err == nil {
		// The vote stays: the leader's history is on the disks of a quorum that does not count on this one.
		err = s.store.Clear(zab.Epochs{Accepted: d.Epoch, Voter: rec.HasEpochs})
	}
	if err != nil {
		s.fail(fmt.Errorf("zk: %w: %w", d, err))
		return
	}
	s.accepting = d.Epoch
	s.goLive(tree.New(s.treeConfig()))
	s.startProtocol(zab.Recovered{HasEpochs: rec.HasEpochs, AcceptedEpoch: d.Epoch})
}

// sameEnsemble reports whether a peer's card, which may be nil, names this server's ensemble, or this server holds
// nothing that a client of another ensemble may have written.
func (s *loop) sameEnsemble(card *peerCard) bool {
	own := &s.identity
	return card != nil && (card.ensemble == own.id || !own.sure && !own.imported)
}
