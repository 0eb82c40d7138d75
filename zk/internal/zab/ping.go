package zab

import "slices"

// A leader may have been deposed without knowing it. It finds out by pings, which are numbered in rounds: when a quorum
// has answered a round, this server still led when it sent that round. Two things wait for such a confirmation:
//   - a barrier, which the caller needs for a read that must not be stale;
//   - a learner that has lost its disk, and so may have forgotten a promise to a later leader. It gets its
//     LEADERINFO only once its confirmRound is confirmed.
//
// Positions, such as committedPos, count the entries of the history, and window.zxid converts one to a zxid. Ready is
// the call by which the caller collects the peer's output.

// pendingBarrier is a call of Barrier that waits until a quorum has answered the ping of its round.
type pendingBarrier struct {
	token uint64
	round uint64
	zxid  Zxid
}

// Barrier asks a quorum to confirm that this peer still leads. Unless the leadership ends first, Ready.Barriers then
// returns the token with a zxid that covers every entry committed before the call. All barriers between two calls of
// Ready share one round of pings. Barrier returns ErrNotLeader if the peer is not an established leader.
func (p *Peer) Barrier(token uint64) error {
	if p.state != Leading || !p.established {
		return ErrNotLeader
	}
	// A follower may already have delivered entries that are durable here but not yet known here to be committed.
	barrier := pendingBarrier{token: token, round: p.requestPing(), zxid: p.window.zxid(max(p.committedPos, p.durablePos))}
	p.leading.pendingBarriers = append(p.leading.pendingBarriers, barrier)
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

// ping asks all learners for a sign of life in a fresh round. A ping also names the last entry that was sent, so that
// the learner notices a lost message.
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
		if l.phase >= learnerSyncing { // NEWLEADER has been sent
			m.Flags = FlagNewLeader
			m.Zxid = p.lastSentZxid(l)
		}
		if l.phase == learnerSynced && p.established { // NEWLEADER has been acknowledged
			m.Flags |= FlagEstablished
			m.Commit = p.window.zxid(p.committedPos)
			l.knownCommitPos = p.committedPos
		}
		p.send(m)
	}
}

// countPongs finds the latest round that a quorum has answered, and releases the barriers and learners that wait for
// it.
func (p *Peer) countPongs() {
	// quorumValue asks for each voter's value, by index, and returns the greatest that a quorum has reached.
	confirmed := p.quorumValue(func(at int) uint64 {
		if at == self {
			return p.leading.pingRound + 1 // the leader confirms every round, even the next, which a lone leader needs
		}
		if l := &p.leading.learners[at]; l.phase == learnerSynced {
			return l.pongRound
		}
		return 0
	})

	pending := p.leading.pendingBarriers
	n := 0
	for n < len(pending) && pending[n].round <= confirmed {
		p.barriers.add(Barrier{Token: pending[n].token, Zxid: pending[n].zxid})
		n++
	}
	p.leading.pendingBarriers = slices.Delete(pending, 0, n)

	for i := range p.leading.learners {
		l := &p.leading.learners[i]
		awaitsRound := l.phase == learnerWaiting && l.confirmRound != 0
		if awaitsRound && l.confirmRound <= confirmed {
			l.phase = learnerInvited
			p.sendLeaderInfo(i)
		}
	}
}
