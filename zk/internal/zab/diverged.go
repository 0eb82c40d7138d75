package zab

import "fmt"

// After a start, servers wait only so long for a missing voter (start.go). That voter may return with committed
// entries, or with a later epoch, that the ensemble has gone on without. It must not depose the working leader, which
// would lose the newer writes. Instead its peer fails with a DivergedError, and the caller decides what becomes of the
// history.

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

// mayIgnoreLaterEpoch reports whether an established leader may go on although the server that sent m has a later
// current epoch. If the leader was deposed, it loses its quorum by SyncLimitTicks. If it keeps the quorum, the later
// epoch was abandoned, and that server finds this out by its probe.
func (p *Peer) mayIgnoreLaterEpoch(m *Message) bool {
	senderEpoch := m.Prev.Epoch() // where a notification carries the current epoch
	return p.established && senderEpoch > p.leading.epoch && p.hasSyncedQuorum()
}

// failDiverged fails the peer because the leader's DIFF, TRUNC or SNAP conflicts with its history.
func (p *Peer) failDiverged(m *Message) {
	err := &DivergedError{Leader: p.leader, Epoch: p.following.epoch, After: m.Zxid, Committed: p.window.zxid(p.committedPos)}
	if m.Type == MsgSnap {
		err.After = m.Prev
		err.Snapshot = m.Snapshot
	}
	p.fail(err)
}
