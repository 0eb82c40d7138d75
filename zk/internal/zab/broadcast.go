package zab

// Broadcast is the steady state of an established leader. Entries commit in zxid order, and only when a quorum has them
// on disk.
//  1. Propose appends an entry to the window, the part of the history that is in memory.
//  2. flush, called by Ready, sends each learner the entries that it lacks.
//  3. onAck records how far a learner's log is durable, and advanceCommit commits what a quorum holds.
//  4. The next PROPOSAL, COMMIT or PING tells the learners.
//
// Positions, such as committedPos, count the entries of the history. A learner is named by its index in Peer.others,
// which is also its index in leading.learners.
//
// A learner's phases ascend. It is learnerSyncing once NEWLEADER is sent, and learnerSynced once it has acknowledged
// that. The leader is established when a quorum has. A session is one learner's attachment to this leader, and has
// nothing to do with clients. pendingConfigPos is the position of an uncommitted reconfiguration, or 0.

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

	inFlightEntries := p.window.end() - p.committedPos
	if inFlightEntries >= uint64(p.cfg.InFlightEntriesMax) || p.leading.inFlightBytes >= p.cfg.InFlightBytesMax {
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

// onAck records that a learner's log is durable up to m.Zxid. The first ACK of a session acknowledges NEWLEADER.
func (p *Peer) onAck(i int, m *Message) {
	l := &p.leading.learners[i]
	if l.phase < learnerSyncing || m.Zxid > p.lastSentZxid(l) {
		return
	}

	if pos := p.window.pos(m.Zxid); pos > l.ackedPos {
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
	if m.Type == MsgAck && m.Commit <= m.Zxid {
		l.knownCommitPos = max(l.knownCommitPos, p.window.pos(m.Commit))
		l.infersCommits = p.cfg.PersistFirst && m.Commit == m.Zxid
	}
}

// lastSentZxid returns the last entry that was sent to l, or the base of the window if that is later.
func (p *Peer) lastSentZxid(l *learner) Zxid { return p.window.zxid(max(l.sentPos, p.window.start)) }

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
	to := p.electorates[0].quorumValue(acked) // by the active configuration
	if p.pendingConfigPos != 0 && to >= p.pendingConfigPos && p.electorates[1].quorumValue(acked) < p.pendingConfigPos {
		to = p.pendingConfigPos - 1 // the entry of a pending configuration also needs a quorum of that configuration
	}
	if to <= p.committedPos {
		return
	}

	// Entries inherited from earlier epochs were never counted in inFlightBytes.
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
		if p.isQuorumAlone { // the leader needs no response but its own
			p.countPongs()
		}
	}

	end := p.window.end()
	// With PersistFirst the leader sends only entries that it has on disk, which lets a follower infer commits. A slow
	// write suspends that, so that it does not hold up the followers.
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
		// Flow control bounds both the bytes and the entries that the learner has not acknowledged.
		lags := l.phase == learnerSynced && l.bytesSent-l.bytesAcked >= lagFactor*p.cfg.InFlightBytesMax
		if l.sentPos < end && !lags {
			limit := max(l.ackedPos, l.newLeaderPos) + uint64(p.cfg.InFlightEntriesMax)
			p.sendProposals(i, min(end, limit))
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
