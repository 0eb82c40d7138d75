package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Say servers A and B have committed an entry, while C lags. A goes down, and B's disk is restored from a backup. B and
// C now elect a leader that lacks the entry. When A returns, its history has diverged: it has applied the entry to its
// tree and cannot undo that, but it must not drop the entry unnoticed either. So A starts over:
//
//  1. Package zab fails with a DivergedError. If the leader belongs to another ensemble, A keeps its data and stops.
//     Otherwise it goes on. recoverableDivergence decides which.
//  2. A saves its "tail", the entries that the leader lacks, in a file. It then empties its directory and its tree
//     (startOverIfDiverged). To find the tail, it uses the epochs that B and C have skipped (proposeEpochGap).
//  3. A restarts the protocol, and the leader synchronizes it.
//
// "Disks that go back" in DESIGN.md has the limits of this.

// tailPruneInterval is the time between two checks for saved tails that are old enough to delete.
const tailPruneInterval = time.Hour

// divergedState is the loop's state for histories that differ between servers.
type divergedState struct {
	diverged     *zab.DivergedError // why the protocol has failed, until startOverIfDiverged has restarted it
	pruneTailsAt time.Duration      // the uptime at which pruneTailsIfDue next acts
	awaited      []zab.ServerID     // voters that an election waits for, lest it lose their entries; leaderless.go logs them
}

// recoverableDivergence returns err as a DivergedError if the server may start over because of it, and otherwise nil.
// The server never starts over for a leader that does not identify its ensemble.
func (s *loop) recoverableDivergence(err error) *zab.DivergedError {
	d, ok := errors.AsType[*zab.DivergedError](err)
	if !ok {
		return nil
	}
	// A leader that has disconnected cannot be judged here. startOverIfDiverged checks again before it removes
	// anything.
	info, connected := s.peerInfos[d.Leader]
	if connected && !s.mayYieldTo(info) {
		return nil
	}
	return d
}

// mayYieldTo reports whether the server may give up its history for that of a peer, whose info may be nil. It may
// if the peer belongs to its ensemble, or if no client can have written to this server's history.
func (s *loop) mayYieldTo(info *peer.Info) bool {
	own := &s.identity
	// An ensemble's id is an entry of its history, and clients can write only once that entry is committed. The
	// exception is an imported history, which has writes from before it got an id.
	noClientWrites := !own.Committed && !own.Imported
	// An ensemble takes a new id when it is relocated. MovedFrom is not 0 if the peer's ensemble once had own.ID.
	return info != nil && (info.Ensemble == own.ID || info.MovedFrom(own.ID) != 0 || noClientWrites)
}

// startOverIfDiverged sets aside the entries that the leader lacks, empties the data directory and the tree, and
// rejoins the ensemble empty. It does nothing while a write or a snapshot is in progress.
func (s *loop) startOverIfDiverged() {
	d := s.diverged
	if d == nil || s.storeInUse() {
		return
	}
	s.diverged = nil
	rec, _ := s.zab.Recovered() // the state to restart the protocol with; valid, since no write is outstanding
	if !s.mayYieldTo(s.peerInfos[d.Leader]) {
		s.startProtocol(rec) // the leader has gone meanwhile: the next one decides
		return
	}

	// A server with an emptied disk must normally not vote, since it has forgotten what it acknowledged. This one keeps
	// its right to vote (VoterMark), because a quorum has the leader's history without it.
	err := s.saveTailAndClear(d, zab.Epochs{Accepted: d.Epoch, VoterMark: rec.HasVoterMark})
	if s.isRepairable(err) {
		s.damageToRepair = err // repairIfDue replaces the damaged files instead
		return
	}
	if err != nil {
		s.fail(fmt.Errorf("zk: %w: %w", d, err))
		return
	}
	s.acceptingEpoch = d.Epoch // the leader's epoch, which the emptied store has just accepted
	s.replaceTree(tree.New(s.cfg.TreeConfig()))
	s.startProtocol(zab.Recovered{HasVoterMark: rec.HasVoterMark, AcceptedEpoch: d.Epoch})
}

func (s *loop) storeInUse() bool {
	return s.outstandingWrite != nil || s.snapshots.busy || s.diskTaskRunning
}

// saveTailAndClear saves the entries that the leader lacks, and then empties the store, which keeps only epochs.
func (s *loop) saveTailAndClear(d *zab.DivergedError, epochs zab.Epochs) error {
	tail := txnlog.Tail{After: d.After, Gaps: gapsOf(d.Snapshot), Committed: d.Committed, Epoch: d.Epoch}
	if err := s.writeBlocking(func() error { return s.disk.saveTail(tail) }); err != nil {
		return err
	}
	return s.writeBlocking(func() error { return s.disk.store.Load().Clear(epochs) })
}

// pruneTailsIfDue deletes old saved tails. It first does so right after the start.
func (s *loop) pruneTailsIfDue(now time.Duration) {
	if now >= s.pruneTailsAt && !s.diskTaskRunning {
		s.pruneTailsAt = now + tailPruneInterval
		s.startDiskTask(s.disk.pruneTails, func(*loop) {})
	}
}

// proposeEpochGap runs on the new leader, B or C above, which cannot know which epochs A has used, and one zxid
// must never name two entries. So an election that gives up waiting for a voter after a start skips hundreds of epochs.
// proposeEpochGap records such a gap in the history, from which A later finds which of its entries the ensemble lacks.
func (s *loop) proposeEpochGap() {
	last := s.lead.inheritedZxid // the last entry of earlier epochs
	// Only an election that has given up waiting for a voter skips EpochGapMin epochs or more.
	if last == 0 || s.role.Epoch-last.Epoch() < zab.EpochGapMin {
		return
	}
	// The property lists the gaps, oldest first, each as the last zxid before it and the epoch after it.
	old := s.tree.Load().Property(gapsProperty)
	keptBytes := min(len(old), (gapsMax-1)*gapBytes) // the newest gaps, with space for one more
	value := slices.Clone(old[len(old)-keptBytes:])
	value = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(value, uint64(last)), s.role.Epoch)
	s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: gapsProperty, Value: value})
}
