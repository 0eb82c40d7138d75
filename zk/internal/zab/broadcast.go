package zab

// Broadcast is the steady state of an established leader. Entries commit in zxid order, and only when a quorum has them
// on disk.
//  1. Propose appends an entry to the window, the part of the history that is in memory.
//  2. flush, called by Ready, sends each learner the entries that it lacks.
//  3. onAck records how far a learner's log is durable, and advanceCommit commits what a quorum holds.
//  4. The next PROPOSAL, COMMIT or PING tells the learners.

// Propose appends data to the history of an established leader and returns its zxid. The caller must not modify data
// afterwards. The next Ready sends all new proposals, and Ready.Committed later delivers them. If this peer stops
// leading before that, the outcome is unknown. Errors: ErrNotLeader, ErrFull, ErrReconfig, ErrRollover.
func (p *Peer) Propose(data []byte) (Zxid, error) {
	if p.state != Leading || !p.established {
		return 0, ErrNotLeader
	}
	switch {
	case p.ld.draining:
		return 0, ErrRollover
	case p.pending != 0:
		return 0, ErrReconfig
	}

	if p.win.end()-p.committed >= uint64(p.cfg.InFlightEntriesMax) || p.ld.inFlightBytes >= p.cfg.InFlightBytesMax {
		return 0, ErrFull
	}
	p.ld.counter++
	p.ld.draining = p.ld.counter == p.cfg.CounterMax || p.leaver
	e := Entry{Zxid: MakeZxid(p.ld.epoch, p.ld.counter), Data: data}
	p.ld.inFlightBytes += len(data)
	p.win.append(e)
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
	a := pendingBarrier{token: token, round: p.requestPing(), zxid: p.win.zxid(max(p.committed, p.durable))}
	p.ld.pendingBarriers = append(p.ld.pendingBarriers, a)
	if p.alone {
		p.countPongs()
	}
	return nil
}

// requestPing schedules a ping for the next Ready, and returns its round.
func (p *Peer) requestPing() uint64 {
	p.ld.pingWanted = true
	return p.ld.round + 1
}

// ping asks all learners for a sign of life in a fresh round.
func (p *Peer) ping() {
	p.ld.pingWanted = false
	p.ld.round++
	p.ld.nextPing = p.now + uint64(p.cfg.PingTicks)
	for i := range p.ld.learners {
		l := &p.ld.learners[i]
		if l.phase == learnerGone {
			continue
		}
		m := Message{Type: MsgPing, To: p.others[i].id, Session: l.session, Epoch: p.ld.epoch, Round: p.ld.round}
		if l.phase >= learnerSyncing {
			m.Flags, m.Zxid = FlagNewLeader, p.win.zxid(max(l.sent, p.win.start))
		}
		if l.phase == learnerSynced && p.established {
			m.Flags |= FlagEstablished
			m.Commit = p.win.zxid(p.committed)
			l.commit = p.committed
		}
		p.send(m)
	}
}

// countPongs answers the barriers and invites the learners that wait for a round which a quorum has now
// answered.
func (p *Peer) countPongs() {
	confirmed := p.quorumValue(func(at int) uint64 {
		if at == self {
			return p.ld.round + 1 // alone, a leader confirms itself before it asks
		}
		if l := &p.ld.learners[at]; l.phase == learnerSynced {
			return l.pongRound
		}
		return 0
	})

	n := 0
	for n < len(p.ld.pendingBarriers) && p.ld.pendingBarriers[n].round <= confirmed {
		p.barriers = append(p.barriers, Barrier{Token: p.ld.pendingBarriers[n].token, Zxid: p.ld.pendingBarriers[n].zxid})
		n++
	}
	p.ld.pendingBarriers = p.ld.pendingBarriers[:copy(p.ld.pendingBarriers, p.ld.pendingBarriers[n:])]
	for i := range p.ld.learners {
		if l := &p.ld.learners[i]; l.phase == learnerWaiting && l.confirmRound != 0 && l.confirmRound <= confirmed {
			l.phase = learnerInvited
			p.sendLeaderInfo(i)
		}
	}
}

// onAck records that a learner's log is durable up to m.Zxid. The first ACK of a session acknowledges NEWLEADER.
func (p *Peer) onAck(i int, m *Message) {
	l, z := &p.ld.learners[i], m.Zxid
	if l.phase < learnerSyncing || z > p.win.zxid(max(l.sent, p.win.start)) {
		return
	}

	if pos := p.win.pos(z); pos > l.acked {
		l.noteAck(pos)
	}
	if l.phase == learnerSyncing {
		l.phase = learnerSynced
		if !p.established {
			p.ld.progress = p.now
			p.countSynced()
			return
		}
		p.advanceCommit()
		p.sendUpToDate(i)
		return
	}

	if l.acked > p.committed {
		p.advanceCommit()
	}
	if m.Type == MsgAck && m.Commit <= z {
		l.commit = max(l.commit, p.win.pos(m.Commit))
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
			return p.durable
		}
		if l := &p.ld.learners[at]; l.phase == learnerSynced {
			return l.acked
		}
		return 0
	}
	to := p.rules[0].quorumValue(acked)
	if p.pending != 0 && to >= p.pending && p.rules[1].quorumValue(acked) < p.pending {
		to = p.pending - 1 // a configuration needs its own quorum, too
	}
	if to <= p.committed {
		return
	}

	for _, e := range p.win.slice(max(p.committed, p.ld.initial), max(to, p.ld.initial)) {
		p.ld.inFlightBytes -= len(e.Data)
	}
	p.committed = to
	if p.pending != 0 && to >= p.pending {
		p.updateQuorums()
	}
}

// flush sends what was proposed since the last Ready, and commits that no proposal carries.
func (p *Peer) flush() {
	if p.ld.pingWanted {
		p.ping()
		if p.alone {
			p.countPongs()
		}
	}

	end := p.win.end()
	if p.cfg.PersistFirst && !p.writeIsSlow() {
		end = p.durable
	}
	for i := range p.ld.learners {
		l := &p.ld.learners[i]
		if l.phase < learnerSyncing {
			continue
		}
		if l.sent < p.win.start {
			l.phase = learnerGone // the entries that the learner lacks are no longer in memory
			p.send(Message{Type: MsgReset, To: p.others[i].id, Session: l.session})
			continue
		}
		if lags := l.phase == learnerSynced && l.bytes-l.bytesAcked >= lagFactor*p.cfg.InFlightBytesMax; l.sent < end && !lags {
			p.sendProposals(i, min(end, max(l.acked, l.synced)+uint64(p.cfg.InFlightEntriesMax)))
		}
		owesCommit := l.commit < p.committed && !l.infersCommits
		if l.phase == learnerSynced && p.established && owesCommit {
			l.commit = p.committed
			p.send(Message{
				Type: MsgCommit, To: p.others[i].id, Session: l.session, Epoch: p.ld.epoch, Commit: p.win.zxid(p.committed),
			})
		}
	}
}

// NextZxid returns the zxid that an established leader's next proposal gets.
func (p *Peer) NextZxid() Zxid { return MakeZxid(p.ld.epoch, p.ld.counter+1) }
