package zab

import "fmt"

// In Zab a leader normally has every committed entry. That can fail if servers lose data. Say A and B commit an entry
// without C, all three stop, and B's disk is restored from an older backup. B and C wait only so long for A (start.go),
// and then elect a leader and take new writes. When A returns, it has a committed entry, and perhaps a later epoch,
// that the ensemble has gone on without.
//
// A must not depose the working leader, which would lose the newer writes. Nor may it silently truncate a committed
// entry. So the leader stays (mayIgnoreLaterEpoch), A's Peer fails with a DivergedError (failDiverged), and A's caller
// decides what becomes of its history.

// DivergedError is the error of a peer whose history conflicts with its leader's. Following the leader would remove
// entries known to be committed, or lower the peer's epochs. It wraps ErrDiverged.
type DivergedError struct {
	Leader ServerID
	Epoch  uint32 // the leader's
	// After is a zxid above which no entry of this server is in the leader's history. With a Snapshot, the two
	// histories may diverge earlier.
	After Zxid
	// Committed is how far this server knew its own history to be committed.
	Committed Zxid
	// Snapshot is the leader's state if the leader sent SNAP, else nil.
	Snapshot Snapshot
}

func (e *DivergedError) Error() string {
	return fmt.Sprintf("%v: server %d of epoch %d has nothing of this log above %v, committed %v", ErrDiverged, e.Leader, e.Epoch, e.After, e.Committed)
}

// Unwrap returns ErrDiverged.
func (e *DivergedError) Unwrap() error { return ErrDiverged }

// mayIgnoreLaterEpoch reports whether a leader may go on although m, an election notification, comes from a server with
// a later current epoch. It may if it is established and still has a synchronized quorum. Both explanations of that
// epoch are then safe:
//
//   - This leader was deposed, and does not know yet. It loses its quorum within SyncLimitTicks, and steps down.
//   - The ensemble has abandoned that epoch. The sender finds this out by a "probe": it connects as a follower, but
//     writes nothing, and only learns where the two histories diverge.
func (p *Peer) mayIgnoreLaterEpoch(m *Message) bool {
	senderEpoch := m.Prev.Epoch() // where a notification carries the current epoch
	return p.established && senderEpoch > p.leading.epoch && p.hasSyncedQuorum()
}

// failDiverged fails the peer because the leader's DIFF, TRUNC or SNAP conflicts with its history.
func (p *Peer) failDiverged(m *Message) {
	err := &DivergedError{Leader: p.leader, Epoch: p.following.epoch, After: m.Zxid, Committed: p.window.zxid(p.committedPos)}
	if m.Type == MsgSnap {
		// In a SNAP, Zxid is the snapshot's, and Prev is the zxid above which the follower is to remove its entries.
		err.After = m.Prev
		err.Snapshot = m.Snapshot
	}
	p.fail(err)
}
