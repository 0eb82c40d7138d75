package zab

import "math"

// A server may start from an older copy of its disk, and cannot tell. Its vote could then elect a leader that lacks
// committed entries. So until its first synchronization, a voter supports a leader only in one of these cases:
//
//   - A quorum without this server already follows that leader.
//   - This server has heard every voter, and none is ahead of that leader.
//   - StartWaitTicks have passed. The server then makes the leader skip many epochs, because a missing voter may hold
//     entries of the next ones, and a zxid must never stand for two entries.
//
// A contact is what this server knows of another. Its leaderOffer is that server's last notification, if that server
// leads and this one has not joined it yet; the type msgNone means that there is no offer.

// EpochGapMin is the least number of epochs that a server skips when it takes part in an election without having heard
// all voters since its start. Ordinary elections skip a few at most.
const EpochGapMin = 256

// report is what another server last said about itself in a notification.
type report struct {
	heard    bool
	voter    bool
	leader   ServerID // whom it follows, or itself if it leads; 0 while it looks or is unreachable
	history  Vote     // its current epoch and last zxid; Leader is unused
	accepted uint32   // its accepted epoch
}

// startup is the state of a voter that has not been synchronized since it started.
type startup struct {
	active       bool
	deadline     uint64 // tick at which the wait for all voters ends; 0: no election has had to wait yet
	skipTo       uint32 // the epoch that it claims to have accepted once the wait has failed; 0: not drawn yet
	claimedEpoch uint32 // the lowest accepted epoch that FOLLOWERINFO may report
}

// noteReport records what a notification says about its sender.
func (c *contact) noteReport(m *Message) {
	r := report{heard: true, voter: m.Flags.has(FlagVoter), history: m.Vote, accepted: m.Epoch}
	// Older releases leave Prev 0. Their vote then stands in for their history: a looking server never votes for a
	// history behind its own.
	if m.Prev != 0 {
		// Prev packs the sender's current epoch and its accepted epoch.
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
	c.leaderOffer.Type = msgNone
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
	accepted, allAgree := p.reviewReports(v)
	if allAgree {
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
		if p.isVoterAt(i) {
			aheadOfLeader := r.voter && r.history.ahead(v)
			allAgree = allAgree && r.heard && !aheadOfLeader
			accepted = max(accepted, r.accepted)
		}
	}
	return accepted, allAgree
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

// takeOffer follows the leader whose notification is in c.leaderOffer, unless this server has to wait for other voters
// first.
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
		// Either that leader was deposed and does not know it yet, or this server's history was abandoned.
		if !p.othersFollow(m.From) {
			return
		}
		purpose = sessionProbe // writes nothing, and only finds where the two histories diverge
	}
	if !p.maySupport(v) {
		return
	}
	c.leaderOffer.Type = msgNone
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
		if p.isVoterAt(i) && !p.others[i].report.heard {
			ids = append(ids, p.others[i].id)
		}
	}
	return ids
}
