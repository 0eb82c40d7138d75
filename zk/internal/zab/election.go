package zab

// An election looks for a leader whose history is at least as recent as that of a quorum. It only nominates: discovery
// (leader.go) ensures that each epoch has a single leader.
//  1. startElection opens a round, votes for this server, and notifies all others.
//  2. A server that hears of a later round or a better vote adopts it, and notifies all others again.
//  3. tally ends the election when a quorum agrees and no better vote is expected, or when a leader already exists.

// election is a looking server's view of the present round.
type election struct {
	round     uint64 // logical clock
	vote      Vote   // the current vote; Leader is 0 if this server must not vote
	firstVote Vote   // its first vote in a round; Leader is 0 if it must not lead
	minVote   Vote   // the least history that it may vote for; Leader is 0 if it must not vote (R3)
	finalize  uint64 // tick at which to stop waiting for better votes; 0 while vote has no quorum
	resend    uint64 // tick of the next notification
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
	p.el.round++
	p.el.firstVote, p.el.minVote = Vote{}, Vote{}
	if p.mayVote() {
		p.el.minVote = Vote{Epoch: p.epochs.Current, Zxid: p.win.zxid(p.durable), Leader: p.cfg.ID}
		if !p.epochs.Voter && p.least.ahead(p.el.minVote) {
			p.el.minVote = p.least
		}
	}

	if p.ownVoteCounts() && p.epochs.Voter {
		p.el.firstVote = p.el.minVote
	}
	p.beginRound(p.el.firstVote)
	for i := range p.others {
		if c := &p.others[i]; c.held.Type != 0 {
			m := c.held
			c.held = Message{}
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
	p.el.vote, p.el.finalize = v, 0
	for i := range p.others {
		p.others[i].ballot = ballot{}
		p.others[i].offer.Type = 0
	}
	p.notifyAll(FlagAsk)
}

func (p *Peer) notifyAll(flags Flags) {
	p.el.resend = p.now + uint64(p.cfg.ResendTicks)
	for i := range p.others {
		p.notify(p.others[i].id, flags)
	}
}

// notify sends this server's state and vote to one server.
func (p *Peer) notify(to ServerID, flags Flags) {
	if p.mayVote() {
		flags |= FlagVoter
	}
	if p.established {
		flags |= FlagEstablished
	}
	epoch := p.epochs.Accepted
	if p.state != Looking {
		epoch = p.roleEpoch()
	}
	p.send(Message{
		Type: MsgNotification, To: to, State: p.state, Flags: flags, Round: p.el.round, Epoch: epoch, Vote: p.el.vote,
		Commit: p.rules[0].m.Version, Prev: MakeZxid(p.epochs.Current, p.epochs.Accepted), Zxid: p.win.last(),
	})
}

func (p *Peer) tickLooking() {
	if p.drained != drainedNothing {
		return
	}
	if p.now >= p.el.resend {
		p.notifyAll(FlagAsk)
	}
	p.tally()
}

func (p *Peer) stepNotification(c *contact, i int, m Message) {
	c.noteReport(&m)
	if p.noteConfigCommitted(m.Commit) && p.state == Looking && p.drained == drainedNothing {
		p.startElection() // the quorum has changed
		if p.state != Looking {
			p.notify(m.From, 0)
			return
		}
		c = &p.others[i]
	}

	if m.State == Looking {
		c.info.Type = 0
		p.el.epochSeen = max(p.el.epochSeen, min(m.Epoch, epochMax-1))
	}
	switch {
	case p.drained == drainedElect:
		c.held = m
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
func (p *Peer) prefers(v, w Vote) bool { return v.Compare(w) > 0 && !p.el.minVote.ahead(v) }

func (p *Peer) onVoteWhileLooking(c *contact, m Message) {
	if !m.Flags.has(FlagVoter) || !p.mayVote() {
		c.ballot = ballot{known: true}
		if m.Flags.has(FlagAsk) {
			p.notify(m.From, 0)
		}
		return
	}

	switch {
	case m.Round < p.el.round:
		p.notify(m.From, 0)
		return
	case m.Vote.Leader == p.cfg.ID && m.Vote.ahead(p.el.minVote):
		// The vote dates from before this server's log was truncated. A new round discards it.
		p.el.round = m.Round
		p.startElection()
		return
	case m.Round > p.el.round:
		p.el.round = m.Round
		v := p.el.firstVote
		if p.prefers(m.Vote, v) {
			v = m.Vote
		}
		p.beginRound(v)
	case p.prefers(m.Vote, p.el.vote):
		p.el.vote, p.el.finalize = m.Vote, 0
		p.notifyAll(0)
	case m.Flags.has(FlagAsk):
		p.notify(m.From, 0)
	}
	c.ballot = ballot{known: true, voted: true, vote: m.Vote}
}

// onRoleWhileLooking handles the answer of a server that has a leader, or is one.
func (p *Peer) onRoleWhileLooking(c *contact, m Message) {
	c.ballot.known = true
	if m.Round == p.el.round && m.Flags.has(FlagVoter) {
		c.ballot = ballot{known: true, voted: true, vote: m.Vote}
	}
	if m.State != Leading {
		if m.State == Following && p.index(m.Vote.Leader) < 0 && p.contact(m.Vote.Leader) >= 0 {
			p.notify(m.Vote.Leader, FlagAsk) // the leader is not in any configuration that this server knows
		}
		return
	}

	join := p.mayVote() && !p.el.minVote.ahead(m.Vote)
	if m.Flags.has(FlagEstablished) {
		join = m.Epoch >= p.epochs.Accepted || m.Epoch < p.epochs.Current
	}
	if join {
		c.offer = m // for tally
	}
}

// tally ends the election if there is a leader to join, or if a quorum votes as this server does and no better vote is
// expected.
func (p *Peer) tally() {
	p.takeOffers()
	if p.state != Looking || p.el.vote.Leader == 0 {
		return
	}

	waiting := false
	for i := range p.others {
		if c := &p.others[i]; !c.ballot.known && !c.unreachable && p.isVoterAt(i) {
			waiting = true
		}
	}
	elected := p.quorate(func(at int) bool {
		return at == self || (p.others[at].ballot.voted && p.others[at].ballot.vote == p.el.vote)
	})
	switch {
	case !elected:
		p.el.finalize = 0
		return
	case p.el.finalize == 0:
		p.el.finalize = p.now + uint64(p.cfg.FinalizeTicks)
	}

	if !p.maySupport(p.el.vote) || (waiting && p.now < p.el.finalize) {
		return
	}
	if p.el.vote.Leader == p.cfg.ID {
		p.lead()
	} else {
		p.follow(p.el.vote.Leader, false)
	}
}
