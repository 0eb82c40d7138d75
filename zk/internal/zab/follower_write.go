package zab

// A follower's current epoch claims that the follower holds the initial history of that epoch, and elections trust the
// claim. So the order of its writes matters:
//  1. The history up to NEWLEADER is written without any ACK.
//  2. The current epoch is written, together with the voter mark, which lets the server vote. Then NEWLEADER is
//     acknowledged.
//  3. Later entries are written and acknowledged in batches.
//
// One write is outstanding at a time. A message that is issued with a write leaves once the write is durable.
// Positions, such as durablePos, count the entries of the history.
//
// issuedPos is how far entries were handed to writes, and window has the entries in memory. A session is one attempt to
// follow a leader, not a client's session.

// issueFollowerWrite issues the next write, if one is due.
func (p *Peer) issueFollowerWrite() {
	ack := Message{Type: MsgAck, To: p.leader, Session: p.following.session, Epoch: p.following.epoch}
	if p.following.phase == followerNewLeader && !p.following.newLeaderAcked {
		if p.durablePos < p.following.newLeaderPos {
			p.issueEntries(p.following.newLeaderPos)
			return
		}
		p.following.newLeaderAcked = true
		ack.Zxid = p.window.zxid(p.following.newLeaderPos)
		if p.epochs.Current != p.following.epoch || !p.epochs.VoterMark {
			p.issueWrite(Write{Kind: WriteCurrentEpoch, Epochs: Epochs{Accepted: p.following.epoch, Current: p.following.epoch, VoterMark: true}}, ack)
			return
		}
		p.send(ack) // an earlier session has already stored the epoch
	}

	if p.issuedPos == p.window.end() {
		return
	}
	// This is step 1 too, before NEWLEADER has arrived.
	if !p.following.newLeaderAcked {
		p.issueEntries(p.window.end())
		return
	}

	// Step 3. If this write completes a quorum, the follower commits without waiting for COMMIT, and its ACK says so.
	to := p.window.batchEnd(p.issuedPos, p.window.end(), p.cfg.BatchEntriesMax, p.cfg.BatchBytesMax)
	ack.Zxid = p.window.zxid(to)
	p.following.commitAfterWrite = p.committedOnceDurable(to)
	if p.following.commitAfterWrite > p.committedPos {
		ack.Commit = p.window.zxid(p.following.commitAfterWrite)
	}
	p.issueEntries(to, ack)
}

// committedOnceDurable returns the position that is committed once this follower's log is durable up to pos. That
// covers the entries on both its own disk and the leader's, if the two servers form a quorum.
//
// It returns 0 otherwise, and while a reconfiguration is pending, which changes what a quorum is.
func (p *Peer) committedOnceDurable(pos uint64) uint64 {
	if p.following.phase != followerActive || p.pendingConfigPos != 0 || !p.epochs.VoterMark {
		return 0
	}
	leader := p.contactIndex(p.leader)
	if !p.isQuorum(func(at int) bool { return at == self || at == leader }) {
		return 0
	}
	return min(pos, p.following.leaderDurablePos)
}

// followerPersisted continues the session after a write has become durable.
func (p *Peer) followerPersisted(k WriteKind) {
	p.following.progressAt = p.now // writing a long history must not count as a timeout
	switch {
	case k == WriteAcceptedEpoch && p.following.phase == followerAccepting:
		p.following.phase = followerSync
		held := p.following.deferredMessages // what the leader has sent during this write
		session := p.following.session
		p.following.deferredMessages = nil
		for _, m := range held {
			// An earlier message may have ended the session.
			if p.state == Following && p.following.session == session {
				p.stepFromLeader(m)
			}
		}
	case k == WriteEntries:
		p.commitTo(p.following.commitAfterWrite)
	case p.following.earlyUpToDate && k == WriteCurrentEpoch: // UPTODATE has arrived during this write
		p.following.earlyUpToDate = false
		p.activate()
	}
}
