package zab

import (
	"fmt"
	"math"
)

// A server may start from an older copy of its disk, and cannot tell. Its vote could then elect a leader that lacks
// committed entries. So until its first synchronization, a voter supports a leader only in one of these cases:
//
//   - A quorum without this server already follows that leader.
//   - This server has heard every voter, and none is ahead of that leader.
//   - StartWaitTicks have passed. The server then makes the leader skip many epochs, because a missing voter may hold
//     entries of the next ones, and a zxid must never stand for two entries.

// EpochGapMin is the least number of epochs that a server skips when it takes part in an election without having heard
// all voters since its start. Ordinary elections skip a few at most.
const EpochGapMin = 256

// report is what another server last said about itself in a notification.
type report struct {
	heard    bool
	voter    bool
	leader   ServerID // whom it follows, or itself if it leads; 0 while it looks or is unreachable
	history  Vote     // its current epoch and last zxid; Leader is unused
	accepted uint32
}

// startup is the state of a voter that has not been synchronized since it started.
type startup struct {
	active       bool
	deadline     uint64 // tick at which the wait for all voters ends; 0: no election has had to wait yet
	skipTo       uint32 // the epoch that it claims to have accepted once the wait has failed; 0: not drawn yet
	claimedEpoch uint32 // the lowest accepted epoch that FOLLOWERINFO may report
}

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

// noteReport records what a notification says about its sender.
func (c *contact) noteReport(m *Message) {
	r := report{heard: true, voter: m.Flags.has(FlagVoter), history: m.Vote, accepted: m.Epoch}
	if m.Prev != 0 { // older releases send only their vote, which is not behind their history while they look
		// Prev packs the sender's current epoch and its accepted epoch.
		r.history = Vote{Epoch: m.Prev.Epoch(), Zxid: m.Zxid}
		r.accepted = max(m.Epoch, m.Prev.Counter())
	}
	r.accepted = min(r.accepted, epochMax-1)
	if m.State != Looking {
		r.leader = m.Vote.Leader
	}
	if m.Flags.has(FlagAside) {
		r = report{} // it has not said what its disk holds
	}
	c.report = r
	c.leaderOffer.Type = 0
}

// othersFollow reports whether a quorum without this server says that it follows or is the given leader.
func (p *Peer) othersFollow(leader ServerID) bool {
	return p.isQuorum(func(at int) bool {
		return at != self && p.others[at].report.voter && p.others[at].report.leader == leader
	})
}

// maySupport reports whether this server may lead or follow now, with v as the leader's history. For a freshly started
// server it also sets startup.claimedEpoch, the epoch that the leader has to exceed.
func (p *Peer) maySupport(v Vote) bool {
	s := &p.startup
	s.claimedEpoch = 0
	if !s.active || !p.isVotingMember() {
		return true
	}
	if v.Leader != p.cfg.ID && p.othersFollow(v.Leader) {
		return true
	}

	complete, accepted := true, p.epochs.Accepted
	for i := range p.others {
		r := &p.others[i].report
		if p.isVoterAt(i) {
			aheadOfLeader := r.voter && r.history.ahead(v)
			complete = complete && r.heard && !aheadOfLeader
			accepted = max(accepted, r.accepted)
		}
	}
	if complete {
		s.claimedEpoch = accepted
		return true
	}

	if s.deadline == 0 {
		s.deadline = p.now + uint64(p.cfg.StartWaitTicks)
	}
	if p.now < s.deadline {
		return false
	}

	if s.skipTo == 0 {
		gap := EpochGapMin + p.cfg.Rand.Uint64N(uint64(p.cfg.EpochGapSpread))
		s.skipTo = accepted
		if to := uint64(accepted) + gap; to < epochMax/2 { // the upper half stays for ordinary elections
			s.skipTo = uint32(to)
		}
	}
	s.claimedEpoch = max(s.skipTo, accepted)
	return true
}

// takeOffer follows the leader whose notification is in c.leaderOffer, unless this server has to wait for other voters
// first.
func (p *Peer) takeOffer(c *contact) {
	m := c.leaderOffer
	v := Vote{Epoch: m.Vote.Epoch, Zxid: m.Vote.Zxid, Leader: m.From}
	established := m.Flags.has(FlagEstablished)
	if established {
		v.Epoch, v.Zxid = m.Epoch, math.MaxInt64 // an established leader has every entry of its epoch
	}
	// Either that leader was deposed and does not know it yet, or this server's history was abandoned.
	probe := established && m.Epoch < p.epochs.Current
	if (probe && !p.othersFollow(m.From)) || !p.maySupport(v) {
		return
	}
	c.leaderOffer.Type = 0
	p.election.round = m.Round
	p.election.vote = m.Vote
	p.follow(m.From, probe)
}

// joinOfferedLeader follows the first leader with a pending offer that this server may now accept.
func (p *Peer) joinOfferedLeader() {
	for i := 0; i < len(p.others) && p.state == Looking; i++ {
		if c := &p.others[i]; c.leaderOffer.Type != 0 {
			p.takeOffer(c)
		}
	}
}

// mayIgnoreLaterEpoch reports whether an established leader may go on although the server that sent m has a later
// current epoch. If the leader was deposed, it loses its quorum by SyncLimitTicks. If it keeps the quorum, the later
// epoch was abandoned, and that server finds this out by its probe.
func (p *Peer) mayIgnoreLaterEpoch(m *Message) bool {
	return p.established && m.Prev.Epoch() > p.leading.epoch && p.isQuorum(func(at int) bool {
		return at == self || (p.leading.learners[at].phase == learnerSynced && !p.others[at].unreachable)
	})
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

// Awaited returns the voters that a server which has just started is waiting for, or has given up waiting for, because
// it has not heard them yet.
func (p *Peer) Awaited() (ids []ServerID) {
	if !p.startup.active || p.startup.deadline == 0 {
		return nil
	}
	for i := range p.others {
		if p.isVoterAt(i) && !p.others[i].report.heard {
			ids = append(ids, p.others[i].id)
		}
	}
	return ids
}
