package zab

// A follower adopts its leader's history and then logs its proposals. It sends an acknowledgement only when the state
// that it acknowledges is durable. A session has these steps:
//  1. The follower sends FOLLOWERINFO with its accepted epoch.
//  2. On LEADERINFO it stores the new epoch, and then describes its log in ACKEPOCH.
//  3. It applies DIFF, TRUNC or SNAP, and logs the proposals that follow.
//  4. On NEWLEADER it makes that history durable, then stores the current epoch, and then sends ACK.
//  5. On UPTODATE it begins to deliver committed entries.
//
// If a message is missing, resync starts again at step 1.

// followerPhase is how far a follower has come with its leader.
type followerPhase uint8

const (
	followerDrain     followerPhase = iota // waits for a write of an earlier session
	followerDiscovery                      // FOLLOWERINFO sent
	followerAccepting                      // acceptedEpoch is being written
	followerSync                           // ACKEPOCH sent
	followerHistory                        // DIFF, TRUNC or SNAP seen
	followerNewLeader                      // NEWLEADER seen
	followerActive                         // UPTODATE seen
)

// following is a follower's session.
type following struct {
	session  uint64
	phase    followerPhase
	epoch    uint32
	heard    uint64 // tick of the last message from the leader
	progress uint64 // tick of the last progress towards followerActive
	resend   uint64 // tick at which the last handshake message is sent again

	newLeader        uint64 // followerNewLeader: position up to which NEWLEADER wants the history durable
	acked            bool   // the ACK of NEWLEADER is in p.msgs or p.afterSync, or has left
	upToDate         bool   // UPTODATE arrived before Persisted reported the write of the current epoch
	commit           Zxid   // the highest commit that the leader has announced
	leaderDurable    uint64 // position up to which the leader's disk has the history
	commitAfterWrite uint64 // position that will be committed once the outstanding write is durable
	held             []Message

	// probe means that the leader's epoch is below this server's current one. The session only finds out whether a
	// quorum of others confirms the leader, and where the two histories diverge.
	probe bool
}

// follow joins a leader. No write is outstanding.
func (p *Peer) follow(leader ServerID, probe bool) {
	p.state = Following
	p.leader = leader
	p.established = false
	p.fl = following{progress: p.now, heard: p.now, probe: probe}
	p.openSession()
}

// openSession begins the handshake with p.leader under a fresh nonce.
func (p *Peer) openSession() {
	p.fl = following{
		session: p.cfg.Rand.Uint64() | 1, phase: followerDiscovery, heard: p.now, progress: p.fl.progress, probe: p.fl.probe,
	}
	p.sendFollowerInfo()
}

func (p *Peer) sendFollowerInfo() {
	m := Message{Type: MsgFollowerInfo, To: p.leader, Session: p.fl.session, Round: p.el.round}
	if !p.fl.probe { // a probe asks as a wiped server does, so that a quorum confirms the leader first (R3)
		m.Epoch = max(p.epochs.Accepted, p.start.claim)
		if p.mayVote() {
			m.Flags = FlagVoter
		}
	}
	p.fl.resend = p.now + uint64(p.cfg.ResendTicks)
	p.send(m)
}

// resync gives up the session, in which something was lost, and opens another with the same leader.
func (p *Peer) resync() {
	p.leave()
	p.established = false
	progress := p.fl.progress
	if p.fl.phase == followerActive {
		progress = p.now
	}
	p.fl = following{progress: progress, heard: p.now, probe: p.fl.probe}
	p.whenDrained(drainedJoin)
}

func (p *Peer) tickFollowing() {
	silent := p.now - p.fl.heard
	if silent > uint64(p.cfg.SyncLimitTicks) {
		p.becomeLooking()
		return
	}

	if p.fl.phase == followerActive {
		// Just after the shell has slept, the leader's ping is probably in flight.
		if min(silent, p.now-p.restedTo) > uint64(p.cfg.PingTicks) && silent%uint64(p.cfg.ResendTicks) == 0 {
			p.pong(0) // a leader that has lost the session answers with RESET
		}
		return
	}
	if p.now-p.fl.progress > uint64(p.cfg.InitLimitTicks) {
		p.becomeLooking()
		return
	}

	if p.now < p.fl.resend {
		return
	}
	switch p.fl.phase {
	case followerDiscovery:
		p.sendFollowerInfo()
	case followerSync:
		p.fl.resend = p.now + uint64(p.cfg.ResendTicks)
		p.send(p.ackEpoch())
	}
}

// onNotificationAsFollower handles a notification while following. It tells a looking server who leads, and starts an
// election if the leader has given up.
func (p *Peer) onNotificationAsFollower(m Message) {
	if m.From == p.leader {
		stillElecting := p.fl.phase <= followerDiscovery && m.Round == p.el.round && m.Vote.Leader == p.leader
		lost := m.State == Following || (m.State == Looking && !stillElecting)
		if lost {
			p.becomeLooking()
			return
		}
		p.fl.heard = p.now
	}
	if m.State == Looking {
		p.notify(m.From, 0)
	}
}

// stepLeader handles what a leader sends to its learner.
func (p *Peer) stepLeader(m Message) {
	inSession := p.state == Following && m.From == p.leader && m.Session == p.fl.session
	if !inSession || p.fl.phase == followerDrain {
		return
	}

	p.fl.heard = p.now
	if m.Type != MsgLeaderInfo && m.Type != MsgReset && m.Epoch != p.fl.epoch {
		return
	}
	if p.fl.phase == followerAccepting && m.Type != MsgReset && m.Type != MsgLeaderInfo {
		// The shell has sent ACKEPOCH, but has not yet called Persisted. Keep the leader's response until it does.
		if len(p.fl.held) < heldMax {
			p.fl.held = append(p.fl.held, m)
		}
		return
	}

	switch m.Type {
	case MsgLeaderInfo:
		p.onLeaderInfo(m)
	case MsgDiff, MsgTrunc, MsgSnap:
		if p.fl.phase == followerSync {
			p.onSync(m)
		}
	case MsgProposal:
		p.onProposal(m)
	case MsgNewLeader:
		p.onNewLeader(m)
	case MsgUpToDate:
		p.onUpToDate(m)
	case MsgCommit:
		p.onCommit(m.Commit)
	case MsgPing:
		p.onPing(m)
	case MsgReset:
		p.resync()
	}
}

func (p *Peer) onLeaderInfo(m Message) {
	if p.fl.phase != followerDiscovery {
		return
	}
	stale := m.Epoch < p.epochs.Accepted
	if p.fl.probe {
		stale = m.Epoch >= p.epochs.Current // another leadership than the one that was probed
	}

	if stale || m.Epoch == 0 {
		p.becomeLooking()
		return
	}
	p.fl.epoch, p.fl.progress = m.Epoch, p.now
	p.fl.resend = p.now + uint64(p.cfg.ResendTicks)
	if m.Epoch == p.epochs.Accepted || p.fl.probe {
		p.fl.phase = followerSync
		p.send(p.ackEpoch())
		return
	}

	p.fl.phase = followerAccepting
	p.acceptedFrom = p.leader
	e := p.epochs
	e.Accepted = m.Epoch
	p.issue(Write{Kind: WriteAcceptedEpoch, Epochs: e}, p.ackEpoch())
}

// ackEpoch describes the durable log, which is all of the window as nothing is outstanding.
func (p *Peer) ackEpoch() Message {
	var flags Flags
	if p.acceptedFrom == p.leader && !p.fl.probe {
		flags = FlagPromise
	}
	return Message{
		Type: MsgAckEpoch, To: p.leader, Session: p.fl.session, Epoch: p.fl.epoch, Flags: flags,
		Vote: Vote{Epoch: p.epochs.Current, Zxid: p.win.zxid(p.durable), Leader: p.cfg.ID},
		Prev: p.win.base, Tails: p.win.tails(),
	}
}

// validSnap reports whether a SNAP from the leader of epoch is consistent with the snapshot that it carries.
func validSnap(m *Message, epoch uint32) bool {
	hasSnapshot := m.Snapshot != nil && m.Snapshot.Zxid() == m.Zxid
	return hasSnapshot && m.Zxid >= m.Prev && m.Zxid.Epoch() <= epoch
}

// onSync handles DIFF, TRUNC or SNAP, which align this server's log with the leader's.
func (p *Peer) onSync(m Message) {
	committed := p.win.zxid(p.committed)
	if m.Type == MsgSnap && !validSnap(&m, p.fl.epoch) {
		p.becomeLooking()
		return
	}
	if p.fl.probe || (m.Type != MsgDiff && m.Zxid < committed) {
		p.diverged(&m)
		return
	}

	switch m.Type {
	case MsgDiff:
		if m.Zxid != p.win.last() {
			p.becomeLooking()
			return
		}
	case MsgTrunc:
		pos := p.win.pos(m.Zxid)
		if p.win.zxid(pos) != m.Zxid {
			p.becomeLooking()
			return
		}
		if pos < p.win.end() {
			p.issued, p.durable, p.committed = pos, pos, min(p.committed, pos)
			p.cut(pos)
			p.issue(Write{Kind: WriteTruncate, Truncate: m.Zxid, Committed: committed})
		}
	case MsgSnap:
		p.win.reset(m.Zxid)
		pos := p.win.start
		p.issued, p.durable, p.committed, p.delivered = pos, pos, pos, pos
		p.rebase(m.Snapshot.Membership())
		p.issue(Write{Kind: WriteSnapshot, Truncate: m.Prev, Snapshot: m.Snapshot, Committed: committed})
	}

	p.fl.phase, p.fl.progress = followerHistory, p.now
}

func (p *Peer) onProposal(m Message) {
	if p.fl.phase < followerHistory || m.Prev > p.win.last() {
		p.resync() // an earlier message was lost
		return
	}

	es, last := m.Entries, p.win.last()
	for len(es) > 0 && es[0].Zxid <= last {
		es = es[1:] // an earlier connection has delivered this entry
	}
	for i := range es {
		if z := es[i].Zxid; !follows(last, z) || z.Epoch() > p.fl.epoch {
			p.resync()
			return
		}
		last = es[i].Zxid
	}

	end := p.win.end()
	p.win.append(es...)
	p.noteConfigs(end, es)
	if p.fl.phase < followerActive {
		p.fl.progress = p.now
	}
	if m.Flags.has(FlagDurable) && len(m.Entries) > 0 {
		p.fl.leaderDurable = max(p.fl.leaderDurable, p.win.pos(m.Entries[len(m.Entries)-1].Zxid))
	}
	p.onCommit(m.Commit)
}

func (p *Peer) onNewLeader(m Message) {
	switch {
	case p.fl.phase > followerHistory:
		return
	case p.fl.phase < followerHistory || m.Zxid != p.win.last():
		p.resync()
		return
	}
	p.fl.phase, p.fl.newLeader, p.fl.progress = followerNewLeader, p.win.end(), p.now
}

func (p *Peer) onUpToDate(m Message) {
	if p.fl.phase != followerNewLeader || !p.fl.acked {
		return
	}
	p.fl.commit = max(p.fl.commit, m.Commit)
	if p.busy && p.write.Kind == WriteCurrentEpoch {
		p.fl.upToDate = true
		return
	}
	p.activate()
}

func (p *Peer) activate() {
	p.start = startup{}
	p.fl.phase, p.established = followerActive, true
	p.onCommit(p.fl.commit)
}

func (p *Peer) onCommit(z Zxid) {
	p.fl.commit = max(p.fl.commit, z)
	if p.fl.phase == followerActive {
		p.commitTo(p.win.pos(p.fl.commit))
	}
}

func (p *Peer) commitTo(pos uint64) {
	p.committed = max(p.committed, pos)
	if p.pending != 0 && p.committed >= p.pending {
		p.updateQuorums()
	}
}

// commitsWith returns the position that is committed once this follower's log is durable up to pos. That covers the
// entries on both its own disk and the leader's, if the two servers form a quorum. Otherwise it returns 0.
func (p *Peer) commitsWith(pos uint64) uint64 {
	if p.fl.phase != followerActive || p.pending != 0 || !p.epochs.Voter {
		return 0
	}
	leader := p.index(p.leader)
	if !p.quorate(func(at int) bool { return at == self || at == leader }) {
		return 0
	}
	return min(pos, p.fl.leaderDurable)
}

func (p *Peer) onPing(m Message) {
	sent, seen := m.Flags.has(FlagNewLeader), p.fl.phase >= followerNewLeader
	switch {
	case sent != seen, sent && m.Zxid > p.win.last():
		// Something was lost, or the leader has begun this session again because a copy of its first message came late.
		p.resync()
		return
	case m.Flags.has(FlagEstablished):
		p.onUpToDate(m)
	}
	p.onCommit(m.Commit)
	p.pong(m.Round)
}

func (p *Peer) pong(round uint64) {
	m := Message{Type: MsgPong, To: p.leader, Session: p.fl.session, Epoch: p.fl.epoch, Round: round}
	if p.fl.acked && p.epochs.Current == p.fl.epoch && p.epochs.Voter {
		m.Flags, m.Zxid = FlagSynced, p.win.zxid(p.durable)
	}
	p.send(m)
}

// followerPersisted continues the session after a write has become durable.
func (p *Peer) followerPersisted(k WriteKind) {
	p.fl.progress = p.now // writing a long history must not count as a timeout
	switch {
	case k == WriteAcceptedEpoch && p.fl.phase == followerAccepting:
		p.fl.phase = followerSync
		held, session := p.fl.held, p.fl.session
		p.fl.held = nil
		for _, m := range held {
			if p.state == Following && p.fl.session == session {
				p.stepLeader(m)
			}
		}
	case k == WriteEntries:
		p.commitTo(p.fl.commitAfterWrite)
	case p.fl.upToDate && k == WriteCurrentEpoch:
		p.fl.upToDate = false
		p.activate()
	}
}

// issueFollowerWrite issues the next write: history up to NEWLEADER, then the current epoch, then the rest. Nothing is
// acknowledged before the current epoch is.
func (p *Peer) issueFollowerWrite() {
	ack := Message{Type: MsgAck, To: p.leader, Session: p.fl.session, Epoch: p.fl.epoch}
	if p.fl.phase == followerNewLeader && !p.fl.acked {
		if p.durable < p.fl.newLeader {
			p.issueEntries(p.fl.newLeader)
			return
		}
		p.fl.acked = true
		ack.Zxid = p.win.zxid(p.fl.newLeader)
		if p.epochs.Current != p.fl.epoch || !p.epochs.Voter {
			p.issue(Write{Kind: WriteCurrentEpoch, Epochs: Epochs{Accepted: p.fl.epoch, Current: p.fl.epoch, Voter: true}}, ack)
			return
		}
		p.send(ack)
	}

	if p.issued == p.win.end() {
		return
	}
	if !p.fl.acked {
		p.issueEntries(p.win.end())
		return
	}

	to := p.win.batch(p.issued, p.win.end(), p.cfg.BatchEntriesMax, p.cfg.BatchBytesMax)
	ack.Zxid = p.win.zxid(to)
	if p.fl.commitAfterWrite = p.commitsWith(to); p.fl.commitAfterWrite > p.committed {
		ack.Commit = p.win.zxid(p.fl.commitAfterWrite)
	}
	p.issueEntries(to, ack)
}
