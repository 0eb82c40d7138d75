package zab

import "math"

// An elected server must fence all earlier leaders, and give a quorum its history, before it may propose. Each step
// waits for a quorum that includes the leader:
//  1. It collects FOLLOWERINFO, picks an epoch above all that were reported, and stores it (chooseEpoch).
//  2. It sends LEADERINFO and collects ACKEPOCH, each a promise to ignore earlier leaders (countPromises). If a voter
//     has a more recent history, the leader steps down.
//  3. It sends each learner the history and NEWLEADER (sync.go), and collects the ACKs (countSynced).
//
// The leader is then established. A learner that comes later takes the same steps alone.

// epochMax is the last epoch there is: zxids are signed.
const epochMax = math.MaxInt32

// leaderPhase is how far a leader has come.
type leaderPhase uint8

const (
	leaderDiscovery   leaderPhase = iota // collects FOLLOWERINFO of a quorum
	leaderAccepting                      // its own acceptedEpoch is being written
	leaderPromising                      // collects ACKEPOCH of a quorum
	leaderSyncing                        // collects ACK of NEWLEADER of a quorum, its own being currentEpoch
	leaderEstablished                    // broadcasts
)

// learnerPhase is how far a leader has come with a learner.
type learnerPhase uint8

const (
	learnerGone    learnerPhase = iota // no session
	learnerWaiting                     // FOLLOWERINFO seen
	learnerInvited                     // LEADERINFO sent
	learnerAcked                       // ACKEPOCH seen
	learnerLog                         // waits for the shell's reading of the log
	learnerSnap                        // waits for the shell's snapshot
	learnerSyncing                     // NEWLEADER sent
	learnerSynced                      // NEWLEADER acknowledged: its acknowledgements count
)

// learner is a leader's view of one session.
type learner struct {
	session       uint64
	phase         learnerPhase
	voter         bool // false for a server whose disk was wiped, until it is synchronized (R3)
	promised      bool
	accepted      uint32
	base          Zxid   // start of its log
	tails         []Zxid // last zxid of each epoch of its log
	truncate      Zxid   // learnerSnap: what MsgSnap removes first
	confirmRound  uint64 // for a non-voter, the ping round that a quorum must answer first; 0: not asked yet
	heard         uint64 // tick
	pongRound     uint64 // greatest round that it answered
	sent          uint64 // position up to which history was sent
	acked         uint64 // position up to which it is durable there, once synced
	synced        uint64 // position of its NEWLEADER
	commit        uint64 // position of the last commit that it was told of, or told us of
	infersCommits bool   // its last ACK shows that it infers commits itself, so it needs no COMMIT

	// bytes counts the data sent, and bytesAcked the part known to be durable at the learner. bytesAcked advances to
	// markBytes when the learner acknowledges position mark.
	bytes, bytesAcked, markBytes int
	mark                         uint64
}

// lagFactor bounds a learner's unacknowledged data, as a multiple of InFlightBytesMax. A learner with a stalled disk
// holds that data in memory, while the others keep committing.
const lagFactor = 16

// noteAck counts what has become durable at the learner.
func (l *learner) noteAck(pos uint64) {
	l.acked = pos
	if pos >= l.mark {
		l.bytesAcked = l.markBytes
		l.mark = l.sent
		l.markBytes = l.bytes
	}
	if pos >= l.sent {
		l.bytesAcked = l.bytes
	}
}

// leading is the state of one leadership.
type leading struct {
	phase           leaderPhase
	epoch           uint32
	vote            Vote      // what this server was elected with
	initial         uint64    // position of the end of the initial history
	counter         uint32    // of the last proposal
	draining        bool      // counters are used up
	progress        uint64    // tick of the last progress towards leaderEstablished
	lastContact     []uint64  // by index in Peer.others: the last tick at which the server was heard as a synchronized learner
	learners        []learner // as Peer.others
	inFlightBytes   int       // proposed and not committed
	nextPing        uint64    // tick of the next ping
	round           uint64    // of the last ping
	pingWanted      bool      // a barrier wants a ping of a fresh round
	pendingBarriers []pendingBarrier
}

// pendingBarrier is a call of Barrier that waits until a quorum has answered the ping of its round.
type pendingBarrier struct {
	token uint64
	round uint64
	zxid  Zxid
}

func (l *leading) reset() {
	clear(l.learners)
	*l = leading{learners: l.learners, lastContact: l.lastContact[:0], pendingBarriers: l.pendingBarriers[:0]}
}

// lead begins a leadership. No write is outstanding.
func (p *Peer) lead() {
	p.ld.reset()
	p.state = Leading
	p.leader = p.cfg.ID
	p.established = false
	p.ld.vote, p.ld.initial, p.ld.progress = p.el.vote, p.win.end(), p.now
	p.ld.nextPing = p.now + uint64(p.cfg.PingTicks)
	for i := range p.others {
		if c := &p.others[i]; c.info.Type != 0 {
			m := c.info
			c.info = Message{}
			p.stepFollowerInfo(c, i, m)
			if p.state != Leading {
				return
			}
		}
	}
	p.chooseEpoch()
}

// stepFollowerInfo handles a learner's request for a session.
func (p *Peer) stepFollowerInfo(c *contact, i int, m Message) {
	switch {
	case p.state == Looking:
		// The sender has elected this server, which may be about to find out.
		c.info = m
		if p.drained != drainedNothing {
			return
		}
		if m.Round == p.el.round && m.Flags.has(FlagVoter) && p.el.firstVote.Leader != 0 {
			c.ballot = ballot{known: true, voted: true, vote: p.el.firstVote}
			p.tally()
		}
		if p.state == Looking {
			p.notify(m.From, 0)
		}
		return
	case p.state != Leading:
		p.notify(m.From, 0)
		return
	}

	l := &p.ld.learners[i]
	if l.phase != learnerGone && l.session == m.Session {
		l.heard = p.now
		if l.phase == learnerInvited {
			p.sendLeaderInfo(i)
		}
		return
	}
	if m.Epoch >= epochMax {
		return // no epoch could follow
	}

	*l = learner{session: m.Session, phase: learnerWaiting, voter: m.Flags.has(FlagVoter), accepted: m.Epoch, heard: p.now}
	p.el.epochSeen = max(p.el.epochSeen, m.Epoch)
	switch {
	case p.ld.phase == leaderDiscovery:
		p.chooseEpoch()
	case m.Epoch > p.ld.epoch:
		p.becomeLooking() // the learner has promised a later epoch, and could never join this one
	case p.ld.phase >= leaderPromising:
		p.invite(i)
	}
}

// chooseEpoch ends discovery once a quorum has said which epochs it accepted.
func (p *Peer) chooseEpoch() {
	if p.ld.phase != leaderDiscovery {
		return
	}
	e := max(p.epochs.Accepted, p.el.epochSeen, p.start.claim)
	for i := range p.ld.learners {
		if l := &p.ld.learners[i]; l.phase == learnerWaiting {
			e = max(e, l.accepted)
		}
	}

	joined := p.quorate(func(at int) bool {
		return at == self || (p.ld.learners[at].phase == learnerWaiting && p.ld.learners[at].voter)
	})
	if !joined || e >= epochMax {
		return
	}
	p.ld.phase = leaderAccepting
	p.ld.epoch = e + 1
	p.ld.progress = p.now
	p.acceptedFrom = p.cfg.ID
	p.issue(Write{Kind: WriteAcceptedEpoch, Epochs: Epochs{Accepted: e + 1, Current: p.epochs.Current, Voter: true}})
}

// invite sends LEADERINFO to a waiting learner; the new epoch must be durable here. For a learner without the voter
// mark it first has a quorum confirm this leadership (R3).
func (p *Peer) invite(i int) {
	l := &p.ld.learners[i]
	switch {
	case l.voter:
		l.phase = learnerInvited
		p.sendLeaderInfo(i)
	case p.ld.phase == leaderEstablished && l.confirmRound == 0:
		l.confirmRound = p.requestPing()
	}
}

func (p *Peer) sendLeaderInfo(i int) {
	p.send(Message{Type: MsgLeaderInfo, To: p.others[i].id, Session: p.ld.learners[i].session, Epoch: p.ld.epoch})
}

func (p *Peer) leaderPersisted(k WriteKind) {
	switch {
	case k == WriteAcceptedEpoch && p.ld.phase == leaderAccepting:
		p.ld.phase, p.ld.progress = leaderPromising, p.now
		for i := range p.ld.learners {
			if p.ld.learners[i].phase == learnerWaiting {
				p.invite(i)
			}
		}
		p.countPromises()
	case k == WriteCurrentEpoch && p.ld.phase == leaderSyncing:
		p.countSynced()
	case k == WriteEntries:
		p.advanceCommit()
	}
}

// stepLearner handles what a learner sends to its leader.
func (p *Peer) stepLearner(i int, m Message) {
	switch {
	case p.state == Looking && p.drained != drainedNothing:
		return
	case p.state != Leading:
		p.notify(m.From, 0)
		return
	}

	l := &p.ld.learners[i]
	if l.phase == learnerGone || l.session != m.Session {
		p.send(Message{Type: MsgReset, To: m.From, Session: m.Session})
		return
	}
	if m.Epoch != p.ld.epoch {
		return
	}

	l.heard = p.now
	switch m.Type {
	case MsgAckEpoch:
		p.onAckEpoch(i, m)
	case MsgAck:
		p.onAck(i, &m)
	case MsgPong:
		if m.Flags.has(FlagSynced) {
			p.onAck(i, &m)
		}
		newRound := m.Round > l.pongRound && m.Round <= p.ld.round
		if p.state == Leading && l.phase == learnerSynced && newRound {
			l.pongRound = m.Round
			p.countPongs()
		}
	}
}

func (p *Peer) onAckEpoch(i int, m Message) {
	l := &p.ld.learners[i]
	if l.phase != learnerInvited {
		return
	}
	ahead := m.Vote.Epoch != p.ld.epoch && m.Vote.ahead(p.ld.vote)
	betterCandidate := l.voter && p.isVoterAt(i) && ahead
	if p.ld.phase < leaderEstablished && betterCandidate {
		p.becomeLooking() // the learner should lead instead
		return
	}

	l.phase = learnerAcked
	l.base = m.Prev
	l.tails = m.Tails
	l.promised = l.voter && m.Flags.has(FlagPromise)
	if p.ld.phase == leaderPromising {
		p.countPromises()
	} else {
		p.synchronize(i)
	}
}

// countPromises ends discovery for good once a quorum has promised the epoch: this server's history is now the epoch's.
func (p *Peer) countPromises() {
	promised := p.quorate(func(at int) bool {
		return at == self || (p.ld.learners[at].phase == learnerAcked && p.ld.learners[at].promised)
	})
	if !promised {
		return
	}
	p.ld.phase, p.ld.progress = leaderSyncing, p.now
	p.issue(Write{Kind: WriteCurrentEpoch, Epochs: Epochs{Accepted: p.ld.epoch, Current: p.ld.epoch, Voter: true}})
	for i := range p.ld.learners {
		if p.ld.learners[i].phase == learnerAcked {
			p.synchronize(i)
		}
	}
}

// countSynced establishes the leadership once a quorum, this server included, holds the initial history and the epoch.
func (p *Peer) countSynced() {
	if p.ld.phase != leaderSyncing || p.epochs.Current != p.ld.epoch {
		return
	}
	if !p.quorate(func(at int) bool { return at == self || p.ld.learners[at].phase == learnerSynced }) {
		return
	}

	p.ld.phase, p.established = leaderEstablished, true
	p.start = startup{}
	p.ld.lastContact = p.ld.lastContact[:0]
	for range p.others {
		p.ld.lastContact = append(p.ld.lastContact, p.now)
	}

	p.advanceCommit()
	for i := range p.ld.learners {
		switch p.ld.learners[i].phase {
		case learnerSynced:
			p.sendUpToDate(i)
		case learnerWaiting:
			p.invite(i)
		}
	}
}

func (p *Peer) sendUpToDate(i int) {
	l := &p.ld.learners[i]
	l.commit = p.committed
	p.send(Message{
		Type: MsgUpToDate, To: p.others[i].id, Session: l.session, Epoch: p.ld.epoch, Commit: p.win.zxid(p.committed),
	})
}

// onNotificationAsLeader handles a notification while leading. It tells a looking server who leads, or steps down if
// that server is ahead.
func (p *Peer) onNotificationAsLeader(i int, m Message) {
	if m.State != Looking {
		return
	}
	p.ld.learners[i].phase = learnerGone

	voteCounts := p.ld.phase < leaderEstablished && m.Flags.has(FlagVoter) && p.isVoterAt(i)
	betterCandidate := voteCounts && m.Vote.ahead(p.ld.vote) && m.Vote.Epoch != p.ld.epoch
	laterEpoch := p.ld.phase > leaderDiscovery && m.Epoch > p.ld.epoch
	switch {
	case betterCandidate, laterEpoch && !p.mayIgnoreLaterEpoch(&m):
		p.becomeLooking()
	default:
		p.notify(m.From, 0)
	}
}

func (p *Peer) tickLeading() {
	established := p.ld.phase == leaderEstablished
	for i := range p.ld.learners {
		l := &p.ld.learners[i]
		limit := p.cfg.InitLimitTicks
		if l.phase == learnerSynced && established {
			limit = p.cfg.SyncLimitTicks
			p.ld.lastContact[i] = max(p.ld.lastContact[i], l.heard)
		}
		if l.acked < p.committed {
			l.infersCommits = false // a learner with a stalled disk must learn that the others commit
		}
		if l.phase != learnerGone && p.now-l.heard > uint64(limit) {
			l.phase = learnerGone
		}
	}

	switch {
	case !established && p.now-p.ld.progress > uint64(p.cfg.InitLimitTicks),
		// Discovery copies no data, so it gets less time. The voters may have joined another leader without notice.
		p.ld.phase == leaderDiscovery && p.now-p.ld.progress > uint64(p.cfg.FinalizeTicks+p.cfg.SyncLimitTicks),
		established && (p.now-p.quorumContact(false) > uint64(p.cfg.SyncLimitTicks) || p.quorumDisconnected()),
		p.ld.draining && p.delivered == p.win.end():
		p.becomeLooking()
		return
	case established && p.committed > p.durable && p.win.bytes >= p.cfg.WindowBytesMax+lagFactor*p.cfg.InFlightBytesMax:
		p.standAside() // unwritten entries are filling the leader's memory
		return
	}

	if p.now >= p.ld.nextPing {
		p.ping()
	}
}

// quorumContact returns the latest tick by which a quorum was heard from. If connected is set, every server whose
// connection is still open counts as heard now.
func (p *Peer) quorumContact(connected bool) uint64 {
	return p.quorumValue(func(at int) uint64 {
		if at == self || (connected && !p.others[at].unreachable) {
			return p.now
		}
		return p.ld.lastContact[at]
	})
}
