package zab

import (
	"math"
	"slices"
)

// A server may start from an older copy of its disk, and cannot tell. Its vote could then elect a leader that lacks
// committed entries. So until its first synchronization, a voter supports a leader only in one of these cases:
//
//  1. A quorum without this server already follows that leader.
//  2. This server has heard every voter, and none is ahead of that leader.
//  3. StartWaitTicks have passed. The server then makes the leader skip many epochs, because a missing voter may hold
//     entries of the next ones, and a zxid must never stand for two entries.
//
// A new leader picks an epoch above those that its followers say they have accepted. So the server causes the skip by
// claiming a higher accepted epoch than it has. Say its own is 5, and the highest that it has heard of is 7. It claims
// 7 in case 2, and at least 7 + EpochGapMin in case 3.
//
// noteReport collects what the other servers say, and maySupport decides. A leader that this server may not follow yet
// is kept as an "offer", which joinOfferedLeader tries again.

// EpochGapMin is the least number of epochs that a server skips when it takes part in an election without having heard
// all voters since its start. Ordinary elections skip a few at most.
const EpochGapMin = 256

// report is what another server last said about itself in a notification.
type report struct {
	heard    bool
	voter    bool     // it may vote, because it has forgotten nothing that it acknowledged; a wiped server may not
	leader   ServerID // whom it follows, or itself if it leads; 0 while it looks or is unreachable
	history  Vote     // its current epoch and last zxid; Leader is unused
	accepted uint32   // its accepted epoch
}

// startup is the state of a voter that has not been synchronized since it started.
type startup struct {
	active       bool
	deadline     uint64 // tick at which the wait for all voters ends; 0: no election has had to wait yet
	skipTo       uint32 // the random epoch for case 3, which is drawn only once; 0: not yet
	claimedEpoch uint32 // the claim that maySupport last decided on; 0: none
}

// noteReport records what an election's notification says about its sender, the server c.
func (c *contact) noteReport(m *Message) {
	r := report{heard: true, voter: m.Flags.has(FlagVoter), history: m.Vote, accepted: m.Epoch}
	// A server that has accepted no epoch yet sends Prev 0. Its vote, as set above, then stands in for its history: a
	// looking server never votes for a history behind its own.
	if m.Prev != 0 {
		// In a notification, Prev is no real zxid. Its two halves are the sender's current and accepted epoch.
		r.history = Vote{Epoch: m.Prev.Epoch(), Zxid: m.Zxid}
		r.accepted = max(m.Epoch, m.Prev.Counter())
	}
	r.accepted = min(r.accepted, epochMax-1) // a leader must be able to exceed it
	if m.State != Looking {
		r.leader = m.Vote.Leader
	}
	if m.Flags.has(FlagAside) {
		r = report{} // the sender's disk is stalled, so it has not said what that holds
	}
	c.report = r
	c.leaderOffer.Type = msgNone // drops the sender's earlier offer, if any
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
	if v.Leader != p.cfg.ID && p.othersFollow(v.Leader) { // case 1
		return true
	}
	accepted, allAgree := p.reviewReports(v)
	if allAgree { // case 2
		s.claimedEpoch = accepted
		return true
	}

	// Case 3. The wait begins with the first call that gets here.
	if s.deadline == 0 {
		s.deadline = p.now + uint64(p.cfg.StartWaitTicks)
	}
	if p.now < s.deadline {
		return false
	}

	if s.skipTo == 0 {
		s.skipTo = p.skipEpochs(accepted)
	}
	s.claimedEpoch = max(s.skipTo, accepted)
	return true
}

// reviewReports returns the highest epoch that a voter is known to have accepted. allAgree means that every voter has
// been heard, and none is ahead of the leader's history v.
func (p *Peer) reviewReports(v Vote) (accepted uint32, allAgree bool) {
	accepted = p.epochs.Accepted
	allAgree = true
	for i := range p.others {
		r := &p.others[i].report
		if p.mayHoldMore(i) {
			aheadOfLeader := r.voter && r.history.ahead(v)
			allAgree = allAgree && r.heard && !aheadOfLeader
			accepted = max(accepted, r.accepted)
		}
	}
	return accepted, allAgree
}

// mayHoldMore reports whether a starting server must hear contact i. That is so for the configuration's voters, whether
// or not they may vote now. A sole voter also waits for those of Config.Initial: its disk may be a copy from before
// they got their votes, and it would then begin a second history all by itself.
func (p *Peer) mayHoldMore(i int) bool {
	if p.isVoterAt(i) {
		return true
	}
	isSoleVoter := p.isQuorum(func(at int) bool { return at == self })
	return isSoleVoter && slices.ContainsFunc(p.cfg.Initial.Members, func(m Member) bool { return m.ID == p.others[i].id && !m.Observer })
}

// skipEpochs returns a random epoch far above accepted. It never skips into the upper half of the epochs, which is
// reserved for ordinary elections.
func (p *Peer) skipEpochs(accepted uint32) uint32 {
	gap := EpochGapMin + p.cfg.Rand.Uint64N(uint64(p.cfg.EpochGapSpread))
	if to := uint64(accepted) + gap; to < epochMax/2 {
		return uint32(to)
	}
	return accepted
}

// takeOffer follows the server c, whose notification that it leads is in c.leaderOffer. If this server has to wait for
// other voters first, the offer stays.
func (p *Peer) takeOffer(c *contact) {
	m := c.leaderOffer
	v := Vote{Epoch: m.Vote.Epoch, Zxid: m.Vote.Zxid, Leader: m.From}
	established := m.Flags.has(FlagEstablished)
	if established {
		v.Epoch = m.Epoch
		v.Zxid = math.MaxInt64 // an established leader has every entry of its epoch
	}

	purpose := sessionJoin
	if established && m.Epoch < p.epochs.Current {
		// The leader's epoch is older than this server's. Either that leader was deposed and does not know it yet, or
		// this server's history was abandoned.
		if !p.othersFollow(m.From) { // only a quorum behind that leader points to the latter
			return
		}
		purpose = sessionProbe // writes nothing, and only finds where the two histories diverge
	}
	if !p.maySupport(v) {
		return
	}
	c.leaderOffer.Type = msgNone // the offer is used up
	p.election.round = m.Round
	p.election.vote = m.Vote
	p.follow(m.From, purpose)
}

// joinOfferedLeader follows the first leader with a pending offer that this server may now accept.
func (p *Peer) joinOfferedLeader() {
	for i := 0; i < len(p.others) && p.state == Looking; i++ {
		if c := &p.others[i]; c.leaderOffer.Type != msgNone {
			p.takeOffer(c)
		}
	}
}

// Awaited returns the voters that a server which has just started is waiting for, or has given up waiting for, because
// it has not heard them yet.
func (p *Peer) Awaited() (ids []ServerID) {
	if !p.startup.active || p.startup.deadline == 0 {
		return nil
	}
	for i := range p.others {
		if p.mayHoldMore(i) && !p.others[i].report.heard {
			ids = append(ids, p.others[i].id)
		}
	}
	return ids
}
