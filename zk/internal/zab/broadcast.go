package zab

// Broadcast is the steady state of an established leader. Entries commit in zxid order, and only when a quorum has them
// on disk.
//  1. Propose appends an entry to the window, the part of the history that is in memory.
//  2. flush, called by Ready, sends each learner the entries that it lacks.
//  3. onAck records how far a learner's log is durable, and advanceCommit commits what a quorum holds.
//  4. The next PROPOSAL, COMMIT or PING tells the learners.
//
// Positions, such as committedPos, count the entries of the history. Pings are numbered, and a ping round is one such
// number: when a quorum has answered a round, this server still led when it sent that round.

// Propose appends data to the history of an established leader and returns its zxid. The caller must not modify data
// afterwards. The next Ready sends all new proposals, and Ready.Committed later delivers them. If this peer stops
// leading before that, the outcome is unknown. Errors: ErrNotLeader, ErrFull, ErrReconfig, ErrRollover.
func (p *Peer) Propose(data []byte) (Zxid, error) {
	if p.state != Leading || !p.established {
		return 0, ErrNotLeader
	}
	switch {
	case p.leading.steppingDown:
		return 0, ErrRollover
	case p.pendingConfigPos != 0:
		return 0, ErrReconfig
	}

	if p.window.end()-p.committedPos >= uint64(p.cfg.InFlightEntriesMax) || p.leading.inFlightBytes >= p.cfg.InFlightBytesMax {
		return 0, ErrFull
	}

	p.leading.counter++
	// This proposal is the last one if it uses up the epoch's zxids, or if a reconfiguration has removed this leader.
	p.leading.steppingDown = p.leading.counter == p.cfg.CounterMax || p.removedFromVoters
	e := Entry{Zxid: MakeZxid(p.leading.epoch, p.leading.counter), Data: data}
	p.leading.inFlightBytes += len(data)
	p.window.append(e)
	return e.Zxid, nil
}

// Barrier asks a quorum to confirm that this peer still leads. Unless the leadership ends first, Ready.Barriers then
// returns the token with a zxid that covers every entry committed before the call. All barriers between two calls of
// Ready share one round of pings. Barrier returns ErrNotLeader if the peer is not an established leader.
func (p *Peer) Barrier(token uint64) error {
	if p.state != Leading || !p.established {
		return ErrNotLeader
	}
	// A follower may already have delivered entries that are durable here but not yet known here to be committed.
	a := pendingBarrier{token: token, round: p.requestPing(), zxid: p.window.zxid(max(p.committedPos, p.durablePos))}
	p.leading.pendingBarriers = append(p.leading.pendingBarriers, a)
	if p.isQuorumAlone {
		p.countPongs()
	}
	return nil
}

// requestPing schedules a ping for the next Ready, and returns its round.
func (p *Peer) requestPing() uint64 {
	p.leading.pingWanted = true
	return p.leading.pingRound + 1
}

// ping asks all learners for a sign of life in a fresh round.
func (p *Peer) ping() {
	p.leading.pingWanted = false
	p.leading.pingRound++
	p.leading.nextPing = p.now + uint64(p.cfg.PingTicks)
	for i := range p.leading.learners {
		l := &p.leading.learners[i]
		if l.phase == learnerGone {
			continue
		}
		m := Message{Type: MsgPing, To: p.others[i].id, Session: l.session, Epoch: p.leading.epoch, Round: p.leading.pingRound}
		if l.phase >= learnerSyncing {
			m.Flags, m.Zxid = FlagNewLeader, p.window.zxid(max(l.sentPos, p.window.start))
		}
		if l.phase == learnerSynced && p.established {
			m.Flags |= FlagEstablished
			m.Commit = p.window.zxid(p.committedPos)
			l.knownCommitPos = p.committedPos
		}
		p.send(m)
	}
}

// countPongs answers the barriers and invites the learners that wait for a round which a quorum has now
// answered.
func (p *Peer) countPongs() {
	confirmed := p.quorumValue(func(at int) uint64 {
		if at == self {
			return p.leading.pingRound + 1 // the leader confirms every round, even the next, which a lone leader needs
		}
		if l := &p.leading.learners[at]; l.phase == learnerSynced {
			return l.pongRound
		}
		return 0
	})

	n := 0
	for n < len(p.leading.pendingBarriers) && p.leading.pendingBarriers[n].round <= confirmed {
		p.barriers = append(p.barriers, Barrier{Token: p.leading.pendingBarriers[n].token, Zxid: p.leading.pendingBarriers[n].zxid})
		n++
	}
	p.leading.pendingBarriers = p.leading.pendingBarriers[:copy(p.leading.pendingBarriers, p.leading.pendingBarriers[n:])]
	for i := range p.leading.learners {
		if l := &p.leading.learners[i]; l.phase == learnerWaiting && l.confirmRound != 0 && l.confirmRound <= confirmed {
			l.phase = learnerInvited
			p.sendLeaderInfo(i)
		}
	}
}

// onAck records that a learner's log is durable up to m.Zxid. The first ACK of a session acknowledges NEWLEADER.
func (p *Peer) onAck(i int, m *Message) {
	l, z := &p.leading.learners[i], m.Zxid
	if l.phase < learnerSyncing || z > p.window.zxid(max(l.sentPos, p.window.start)) {
		return
	}

	if pos := p.window.pos(z); pos > l.ackedPos {
		l.noteAck(pos)
	}
	if l.phase == learnerSyncing {
		l.phase = learnerSynced
		if !p.established {
			p.leading.progressAt = p.now
			p.countSynced()
			return
		}
		p.advanceCommit()
		p.sendUpToDate(i)
		return
	}

	if l.ackedPos > p.committedPos {
		p.advanceCommit()
	}
	// A follower that forms a quorum with the leader infers commits itself, and reports them in m.Commit.
	if m.Type == MsgAck && m.Commit <= z {
		l.knownCommitPos = max(l.knownCommitPos, p.window.pos(m.Commit))
		l.infersCommits = p.cfg.PersistFirst && m.Commit == z
	}
}

// advanceCommit commits what a quorum holds.
func (p *Peer) advanceCommit() {
	if !p.established {
		return
	}

	acked := func(at int) uint64 {
		if at == self {
			return p.durablePos
		}
		if l := &p.leading.learners[at]; l.phase == learnerSynced {
			return l.ackedPos
		}
		return 0
	}
	to := p.electorates[0].quorumValue(acked)
	if p.pendingConfigPos != 0 && to >= p.pendingConfigPos && p.electorates[1].quorumValue(acked) < p.pendingConfigPos {
		to = p.pendingConfigPos - 1 // a configuration needs its own quorum, too
	}
	if to <= p.committedPos {
		return
	}

	for _, e := range p.window.slice(max(p.committedPos, p.leading.inheritedPos), max(to, p.leading.inheritedPos)) {
		p.leading.inFlightBytes -= len(e.Data)
	}
	p.committedPos = to
	if p.pendingConfigPos != 0 && to >= p.pendingConfigPos {
		p.updateQuorums()
	}
}

// flush sends what was proposed since the last Ready, and commits that no proposal carries.
func (p *Peer) flush() {
	if p.leading.pingWanted {
		p.ping()
		if p.isQuorumAlone {
			p.countPongs()
		}
	}

	end := p.window.end()
	if p.cfg.PersistFirst && !p.writeIsSlow() {
		end = p.durablePos
	}
	for i := range p.leading.learners {
		l := &p.leading.learners[i]
		if l.phase < learnerSyncing {
			continue
		}
		if l.sentPos < p.window.start {
			l.phase = learnerGone // the entries that the learner lacks are no longer in memory
			p.send(Message{Type: MsgReset, To: p.others[i].id, Session: l.session})
			continue
		}
		if lags := l.phase == learnerSynced && l.bytesSent-l.bytesAcked >= lagFactor*p.cfg.InFlightBytesMax; l.sentPos < end && !lags {
			p.sendProposals(i, min(end, max(l.ackedPos, l.newLeaderPos)+uint64(p.cfg.InFlightEntriesMax)))
		}
		owesCommit := l.knownCommitPos < p.committedPos && !l.infersCommits
		if l.phase == learnerSynced && p.established && owesCommit {
			l.knownCommitPos = p.committedPos
			p.send(Message{
				Type: MsgCommit, To: p.others[i].id, Session: l.session, Epoch: p.leading.epoch, Commit: p.window.zxid(p.committedPos),
			})
		}
	}
}

// NextZxid returns the zxid that an established leader's next proposal gets.
func (p *Peer) NextZxid() Zxid { return MakeZxid(p.leading.epoch, p.leading.counter+1) }
