package zab

// An election looks for a leader whose history is at least as recent as that of a quorum. It only nominates: discovery
// (leader.go) ensures that each epoch has a single leader.
//  1. startElection opens a round, votes for this server, and notifies all others.
//  2. A server that hears of a later round or a better vote adopts it, and notifies all others again.
//  3. tally ends the election when a quorum agrees and no better vote is expected, or when a leader already exists.
//
// An election round is ZooKeeper's logical clock: only votes of the same round count together. A vote must describe a
// durable log, so an election waits while a write is outstanding (Peer.afterWrite).
//
// A vote is "ahead" of another if its history is more recent, whatever the server ids. A notification with FlagAsk
// asks for one in return.

// election is a looking server's view of the present round. Normally its three votes all begin as this server's vote
// for itself, and only vote changes during the election.
type election struct {
	round      uint64 // logical clock
	vote       Vote   // the best vote of this round; zero while this server has no candidate
	firstVote  Vote   // the vote for itself, with which this server opens a round; zero if it must not lead
	minVote    Vote   // the oldest history that it may vote for, normally its own; zero if it must not vote
	finalizeAt uint64 // tick at which to stop waiting for better votes; 0 while vote has no quorum
	resendAt   uint64 // tick of the next notification
	// epochSeen is the highest accepted epoch that any server has reported. The next leader's epoch must exceed it.
	epochSeen uint32
}

// ballot is what another server said in this round.
type ballot struct {
	known bool // the server has answered, so the election need not wait for it
	voted bool
	vote  Vote
}

// startElection opens a new round, in which this server votes for itself if it may lead, and asks all others.
func (p *Peer) startElection() {
	p.election.round++
	p.election.firstVote = Vote{}
	p.election.minVote = Vote{}
	if p.mayVote() {
		p.election.minVote = Vote{Epoch: p.epochs.Current, Zxid: p.window.zxid(p.durablePos), Leader: p.cfg.ID}
		// The VoterMark on disk says that a server holds all that it ever acknowledged. A newcomer may vote without it,
		// but for no history older than the one that it was told of at its start.
		isNewcomer := !p.epochs.VoterMark
		if isNewcomer && p.newcomerMinVote.ahead(p.election.minVote) {
			p.election.minVote = p.newcomerMinVote
		}
	}

	// An observer must not lead. Nor must a newcomer, which may lack a part of the history.
	if p.isVotingMember() && p.epochs.VoterMark {
		p.election.firstVote = p.election.minVote
	}
	p.beginRound(p.election.firstVote)

	// Replay the notifications that arrived while the election waited for a write.
	for i := range p.others {
		if c := &p.others[i]; c.earlyNotification.Type != msgNone {
			m := c.earlyNotification
			c.earlyNotification = Message{}
			p.stepNotification(c, i, m)
			if p.state != Looking {
				return
			}
		}
	}
	p.tally()
}

// beginRound sets the vote of a new round, forgets all ballots and tells everybody.
func (p *Peer) beginRound(v Vote) {
	p.election.vote = v
	p.election.finalizeAt = 0
	for i := range p.others {
		p.others[i].ballot = ballot{}
		p.others[i].leaderOffer.Type = msgNone // drops the stored message
	}
	p.notifyAll(FlagAsk)
}

func (p *Peer) notifyAll(flags Flags) {
	p.election.resendAt = p.now + uint64(p.cfg.ResendTicks)
	for i := range p.others {
		p.notify(p.others[i].id, flags)
	}
}

// notify sends this server's state and vote to one server. In a notification, Commit is the version of the active
// configuration (electorates[0]), and Prev packs the sender's current and accepted epochs.
func (p *Peer) notify(to ServerID, flags Flags) {
	if p.mayVote() {
		flags |= FlagVoter
	}
	if p.established { // its leader has synchronized a quorum
		flags |= FlagEstablished
	}
	epoch := p.epochs.Accepted
	if p.state != Looking {
		epoch = p.roleEpoch()
	}
	p.send(Message{
		Type: MsgNotification, To: to, State: p.state, Flags: flags, Round: p.election.round, Epoch: epoch, Vote: p.election.vote,
		Commit: p.electorates[0].membership.Version, Prev: MakeZxid(p.epochs.Current, p.epochs.Accepted), Zxid: p.window.lastZxid(),
	})
}

func (p *Peer) tickLooking() {
	if p.afterWrite != afterWriteNothing {
		return
	}
	if p.now >= p.election.resendAt {
		p.notifyAll(FlagAsk)
	}
	p.tally()
}

// stepNotification handles the state and vote of another server. c is that server, and i its index in p.others.
func (p *Peer) stepNotification(c *contact, i int, m Message) {
	// A leader asks only if it may be deserted. Its request must neither attract nor hold followers, since that leader
	// may be unable to hear them.
	if m.State == Leading && m.Flags.has(FlagAsk) {
		if p.state == Leading && p.established {
			p.notify(m.From, 0)
		}
		return
	}

	c.noteReport(&m) // keeps the sender's history and epoch, which a freshly started server checks in tally
	quorumChanged := p.noteConfigCommitted(m.Commit)
	if quorumChanged && p.state == Looking && p.afterWrite == afterWriteNothing {
		p.startElection()
		if p.state != Looking {
			p.notify(m.From, 0)
			return
		}
		c = &p.others[i] // startElection may have grown p.others
	}

	if m.State == Looking {
		c.earlyFollowerInfo.Type = msgNone // a looking server no longer asks to follow this one
		// The cap leaves an epoch for the next leader, whatever a peer reports.
		p.election.epochSeen = max(p.election.epochSeen, min(m.Epoch, epochMax-1))
	}
	switch {
	case p.afterWrite == afterWriteElect:
		c.earlyNotification = m
	case p.state == Looking:
		if m.State == Looking {
			p.onVoteWhileLooking(c, m)
		} else {
			p.onRoleWhileLooking(c, m)
		}
		if p.state == Looking {
			p.tally()
		}
	case p.state == Following:
		p.onNotificationAsFollower(m)
	case p.state == Leading:
		p.onNotificationAsLeader(i, m)
	}
}

// prefers reports whether this server would vote for v rather than w. Even a server that believes it has no vote must
// choose safely, because a configuration that it has not received may count its vote.
func (p *Peer) prefers(v, w Vote) bool { return v.Compare(w) > 0 && !p.election.minVote.ahead(v) }

// onVoteWhileLooking handles the vote of another looking server: it adopts a later round or a better vote, and records
// the ballot.
func (p *Peer) onVoteWhileLooking(c *contact, m Message) {
	if !m.Flags.has(FlagVoter) || !p.mayVote() {
		c.ballot = ballot{known: true}
		if m.Flags.has(FlagAsk) {
			p.notify(m.From, 0)
		}
		return
	}

	switch {
	case m.Round < p.election.round:
		p.notify(m.From, 0)
		return
	case m.Vote.Leader == p.cfg.ID && m.Vote.ahead(p.election.minVote):
		// The vote dates from before this server's log was truncated. A new round discards it.
		p.election.round = m.Round
		p.startElection()
		return
	case m.Round > p.election.round:
		p.election.round = m.Round
		v := p.election.firstVote
		if p.prefers(m.Vote, v) {
			v = m.Vote
		}
		p.beginRound(v)
	case p.prefers(m.Vote, p.election.vote):
		p.election.vote = m.Vote
		p.election.finalizeAt = 0
		p.notifyAll(0)
	case m.Flags.has(FlagAsk):
		p.notify(m.From, 0)
	}
	c.ballot = ballot{known: true, voted: true, vote: m.Vote}
}

// onRoleWhileLooking handles the answer of a server that has a leader, or is one.
func (p *Peer) onRoleWhileLooking(c *contact, m Message) {
	c.ballot.known = true
	if m.Round == p.election.round && m.Flags.has(FlagVoter) {
		c.ballot = ballot{known: true, voted: true, vote: m.Vote}
	}
	if m.State != Leading {
		unknownLeader := m.State == Following && p.contactIndex(m.Vote.Leader) < 0
		if unknownLeader && p.ensureContact(m.Vote.Leader) >= 0 {
			p.notify(m.Vote.Leader, FlagAsk) // this server has missed the reconfiguration that added the leader
		}
		return
	}

	if p.mayJoin(&m) {
		c.leaderOffer = m // tally decides when to join
	}
}

// mayJoin reports whether this server may open a session with the leader that has sent the notification m.
func (p *Peer) mayJoin(m *Message) bool {
	if !m.Flags.has(FlagEstablished) {
		return p.mayVote() && !p.election.minVote.ahead(m.Vote)
	}
	promisedLaterEpoch := p.epochs.Accepted > m.Epoch
	// Having accepted a later epoch forbids following. But if this server's history is of a later epoch too, either
	// that leader is deposed or the ensemble has abandoned this history. A probe, a join without writes, tells which.
	probes := p.epochs.Current > m.Epoch
	return !promisedLaterEpoch || probes
}

// tally ends the election if there is a leader to join, or if a quorum votes as this server does and no better vote is
// expected.
func (p *Peer) tally() {
	p.joinOfferedLeader()
	if p.state != Looking || p.election.vote.Leader == 0 {
		return
	}

	elected := p.isQuorum(func(at int) bool {
		return at == self || (p.others[at].ballot.voted && p.others[at].ballot.vote == p.election.vote)
	})
	if !elected {
		p.election.finalizeAt = 0
		return
	}
	if p.election.finalizeAt == 0 {
		p.election.finalizeAt = p.now + uint64(p.cfg.FinalizeTicks)
	}

	if !p.maySupport(p.election.vote) {
		return // a server that has just started waits for all voters; see start.go
	}
	if p.awaitsBallot() && p.now < p.election.finalizeAt {
		return
	}
	if p.election.vote.Leader == p.cfg.ID {
		p.lead()
	} else {
		p.follow(p.election.vote.Leader, sessionJoin)
	}
}

// awaitsBallot reports whether a reachable voter has not answered in this round, and might still bring a better vote.
func (p *Peer) awaitsBallot() bool {
	for i := range p.others {
		if c := &p.others[i]; !c.ballot.known && !c.unreachable && p.isVoterAt(i) {
			return true
		}
	}
	return false
}
