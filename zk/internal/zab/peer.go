package zab

import (
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
)

// drained says what to do once no write is outstanding.
type drained uint8

const (
	drainedNothing drained = iota
	drainedElect
	drainedJoin
)

// contact is what a peer knows of another server.
type contact struct {
	id          ServerID
	unreachable bool // its connection broke or was refused, and nothing was heard since
	ballot      ballot
	held        Message // a notification that arrived before the local election began; Type 0 if none
	info        Message // a FOLLOWERINFO that arrived before this peer led; Type 0 if none
	offer       Message // its last notification, if it leads and this peer has not joined it yet; Type 0 if none
	report      report
}

// Peer is one server's part in the protocol. It is a value in memory: it does no I/O and starts nothing. All
// methods must be called from one goroutine at a time.
type Peer struct {
	cfg    Config
	others []contact // every other server ever seen; entries are never removed or reordered

	configs      []configAt    // the history's configurations that may still matter
	rules        []*electorate // the active one and, if any, the pending one
	pending      uint64        // position of the pending one, 0 if none
	proven       Zxid          // version of a configuration that some server knows to be committed
	alone        bool          // this server is a quorum
	leaver       bool          // this server has no vote
	reconfigured bool          // Ready has not reported the change yet
	reportedTo   Memberships   // what Ready reported last
	members      Memberships   // storage for Ready.Memberships

	now      uint64 // ticks since New
	restedTo uint64 // the last tick that the shell slept through
	epochs   Epochs // durable
	// newcomer is set if the server votes although epochs.Voter is not set; see Recovered.
	newcomer bool
	least    Vote // see Recovered
	// acceptedFrom is the leader from which this incarnation accepted epochs.Accepted, or 0 if an earlier incarnation
	// accepted it.
	acceptedFrom ServerID

	win window
	// Positions in win. Invariants: delivered <= durable <= issued <= win.end(), committed <= win.end().
	issued    uint64 // handed to a write
	durable   uint64
	committed uint64 // in state Leading and Following: known to be committed
	delivered uint64 // handed out in Ready.Committed or covered by a snapshot

	write     Write // the outstanding write
	busy      bool  // a write is outstanding
	handed    bool  // Ready has returned it
	afterSync []Message
	lastWrite WriteID
	disk      diskClock
	drained   drained

	state       State
	leader      ServerID
	established bool
	err         error
	reported    Role // what Ready last returned
	role        Role // storage for Ready.Role

	start startup

	el election
	fl following
	ld leading

	msgs, msgsSpare         []Message
	barriers, barriersSpare []Barrier
	wanted, wantedSpare     []SnapshotWanted
	history, historySpare   []HistoryWanted
}

// New returns a looking peer with the state recovered from its disk. Its first Ready asks the others for their votes
// or, in an ensemble of one, makes it lead. Errors wrap ErrConfig or ErrRecovered.
func New(cfg Config, rec Recovered) (*Peer, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if err := rec.validate(); err != nil {
		return nil, err
	}
	if rec.Repairing {
		rec.Bootstrap, rec.Newcomer = false, false
	}

	p := &Peer{
		cfg:      cfg,
		epochs:   Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch, Voter: rec.HasEpochs || rec.Bootstrap},
		newcomer: rec.Newcomer && !rec.HasEpochs && !rec.Bootstrap,
		least:    rec.Least,
		win:      window{base: rec.Snapshot, entries: rec.Entries[:len(rec.Entries):len(rec.Entries)]},
	}
	for _, e := range rec.Entries {
		p.win.bytes += len(e.Data)
	}

	p.start.active = rec.HasEpochs && cfg.StartWaitTicks > 0
	if last := p.win.last(); last < rec.EpochStart {
		// The log has lost part of the current epoch's history, so that epoch must not win the peer an election.
		p.epochs.Current = min(p.epochs.Current, last.Epoch())
	}
	for _, m := range cfg.Initial.Members {
		p.contact(m.ID) // even a former member may know the current ones
	}

	p.issued, p.durable = p.win.end(), p.win.end()
	p.committed, p.delivered = p.win.pos(rec.Committed), p.win.start
	p.rebase(rec.Membership)
	p.noteConfigs(p.win.start, p.win.entries)
	p.reported = Role{State: Looking}
	p.startElection()
	return p, nil
}

// Tick tells the peer that one tick has passed.
func (p *Peer) Tick() {
	p.now++
	p.tickDisk()
	switch p.state {
	case Looking:
		p.tickLooking()
	case Following:
		p.tickFollowing()
	case Leading:
		p.tickLeading()
	}
}

// Step hands the peer a received message. The peer keeps the message's slices and their data. It ignores invalid and
// stale messages.
func (p *Peer) Step(m Message) {
	if p.state == Failed || m.To != p.cfg.ID {
		return
	}
	i := p.contact(m.From)
	if i < 0 {
		return
	}
	c := &p.others[i]
	c.unreachable = false
	switch m.Type {
	case MsgNotification:
		p.stepNotification(c, i, m)
	case MsgFollowerInfo:
		p.stepFollowerInfo(c, i, m)
	case MsgAckEpoch, MsgAck, MsgPong:
		p.stepLearner(i, m)
	default:
		p.stepLeader(m)
	}
}

// Unreachable tells the peer that the connection with id broke or was refused. A follower leaves an unreachable leader
// at once, and an election does not wait for an unreachable server's vote. The next message from id clears the mark.
func (p *Peer) Unreachable(id ServerID) {
	i := p.index(id)
	if p.state == Failed || i < 0 {
		return
	}
	c := &p.others[i]
	c.unreachable, c.held.Type, c.info.Type, c.offer.Type, c.report.leader = true, 0, 0, 0, 0
	switch {
	case p.state == Following && p.leader == id:
		p.becomeLooking()
	case p.state == Looking && p.drained == drainedNothing:
		if p.el.vote.Leader == id {
			p.startElection()
			return
		}
		p.tally()
	}
}

// Heard tells the peer that a long message (a snapshot) from or to id is still in transfer, so id is alive and making
// progress.
func (p *Peer) Heard(id ServerID) {
	i := p.index(id)
	if i < 0 {
		return
	}
	switch {
	case p.state == Following && p.leader == id:
		p.fl.heard, p.fl.progress = p.now, p.now
	case p.state == Leading:
		p.ld.progress = p.now
		if l := &p.ld.learners[i]; l.phase != learnerGone {
			l.heard = p.now
		}
	}
}

// Compact tells the peer that the shell has a durable snapshot up to upTo. The peer drops delivered entries up to there
// from memory, and a learner that lacks one of them will get SNAP.
func (p *Peer) Compact(upTo Zxid) {
	p.win.trim(min(p.win.pos(upTo), p.delivered))
	if len(p.configs) > 1 {
		p.updateQuorums()
	}
}

// Status returns the peer's state.
func (p *Peer) Status() Status {
	s := Status{
		ID: p.cfg.ID, State: p.state, Leader: p.leader, Established: p.established, Voter: p.mayVote(),
		Epoch: p.roleEpoch(), AcceptedEpoch: p.epochs.Accepted, CurrentEpoch: p.epochs.Current,
		Round: p.el.round, Vote: p.el.vote, WindowBase: p.win.base, LastZxid: p.win.last(),
		Durable: p.win.zxid(p.durable), Committed: p.win.zxid(p.committed), Delivered: p.win.zxid(p.delivered), Err: p.err,
	}
	for i := range p.ld.learners {
		if p.ld.learners[i].phase == learnerSynced {
			s.Learners++
		}
	}
	return s
}

// Recovered returns what New needs to create a replacement for this peer, as if the server had restarted. ok is false
// while a write is outstanding, because the disk's state is then unknown.
func (p *Peer) Recovered() (rec Recovered, ok bool) {
	rec = Recovered{
		HasEpochs: p.epochs.Voter, AcceptedEpoch: p.epochs.Accepted, CurrentEpoch: p.epochs.Current,
		Snapshot: p.win.zxid(p.delivered), Entries: p.win.slice(p.delivered, p.durable),
		Committed: p.win.zxid(max(p.delivered, min(p.committed, p.durable))),
	}
	for _, c := range p.configs {
		if c.pos <= p.delivered && c.e.m.Version != 0 {
			rec.Membership = c.e.m
		}
	}
	return rec, !p.busy
}

// WindowBytes returns how many bytes of history are in memory. A learner may be sent that many at once.
func (p *Peer) WindowBytes() int { return p.win.bytes }

// AppendSynced appends to dst the learners that this leader has synchronized.
func (p *Peer) AppendSynced(dst []ServerID) []ServerID {
	for i := range p.ld.learners {
		if p.ld.learners[i].phase == learnerSynced {
			dst = append(dst, p.others[i].id)
		}
	}
	return dst
}

// becomeLooking leaves whatever role the peer has and, once no write is outstanding, starts an election.
func (p *Peer) becomeLooking() {
	p.leave()
	p.state, p.leader, p.established = Looking, 0, false
	p.fl = following{}
	p.whenDrained(drainedElect)
}

// leave drops the state of the current session or leadership: entries not yet handed to a write, and barriers.
func (p *Peer) leave() {
	p.cut(p.issued)
	p.committed = min(p.committed, p.issued)
	p.ld.reset()
}

func (p *Peer) whenDrained(then drained) {
	p.drained = then
	if !p.busy {
		p.runDrained()
	}
}

func (p *Peer) runDrained() {
	then := p.drained
	p.drained = drainedNothing
	switch then {
	case drainedElect:
		p.startElection()
	case drainedJoin:
		p.openSession()
	}
}

// fail moves the peer to the final state Failed.
func (p *Peer) fail(err error) {
	p.leave()
	p.state, p.leader, p.established, p.err = Failed, 0, false, err
	p.drained, p.fl = drainedNothing, following{}
	p.msgs, p.wanted, p.history = p.msgs[:0], p.wanted[:0], p.history[:0]
}

func (p *Peer) roleEpoch() uint32 {
	switch p.state {
	case Following:
		return p.fl.epoch
	case Leading:
		return p.ld.epoch
	}
	return 0
}

// mayVote reports whether this server's votes and acks may count (R3).
func (p *Peer) mayVote() bool { return p.epochs.Voter || p.newcomer }

// index returns the index of id in p.others, or -1.
func (p *Peer) index(id ServerID) int {
	for i := range p.others {
		if p.others[i].id == id {
			return i
		}
	}
	return -1
}

// send queues a message.
func (p *Peer) send(m Message) {
	m.From = p.cfg.ID
	p.msgs = append(p.msgs, m)
}

// check asserts the invariants that hold between any two calls.
func (p *Peer) check() {
	appliedInOrder := p.win.start <= p.delivered && p.delivered <= p.durable
	writtenInOrder := p.durable <= p.issued && p.issued <= p.win.end()
	positionsOK := appliedInOrder && writtenInOrder && p.committed <= p.win.end()
	ok := positionsOK && p.epochs.Current <= p.epochs.Accepted
	if !ok {
		invariant.Check(false, "%s", fmt.Sprintf("positions: start %d delivered %d durable %d issued %d end %d committed %d, epochs %+v",
			p.win.start, p.delivered, p.durable, p.issued, p.win.end(), p.committed, p.epochs))
	}
}

// MaySkipTicks reports whether the next n ticks would bring nothing but pings: the peer is established, has no work
// under way, and has heard from its leader, or from a quorum and all its learners, within the last n ticks and one
// ping. No limit runs out in those ticks. The result holds until the peer's next event.
func (p *Peer) MaySkipTicks(n int) bool {
	silence := uint64(n + p.cfg.PingTicks)
	hasWork := p.busy || p.pending != 0 || p.delivered != p.win.end()
	if !p.established || hasWork || silence+uint64(n) > uint64(p.cfg.SyncLimitTicks) {
		return false
	}
	if p.state == Following {
		return p.now-p.fl.heard <= silence
	}
	for i := range p.ld.learners {
		l := &p.ld.learners[i]
		if l.phase != learnerGone && (l.phase != learnerSynced || p.now-l.heard > silence) {
			return false
		}
	}
	return !p.ld.draining && p.quorate(func(at int) bool {
		return at == self || (p.ld.learners[at].phase == learnerSynced && !p.others[at].unreachable)
	})
}

// HasPeers reports whether the peer has ever known of another server. If not, it sends no pings and awaits none, so a
// true result of MaySkipTicks holds for any number of ticks.
func (p *Peer) HasPeers() bool { return len(p.others) > 0 }

// SkippedTicks tells the peer of n ticks that the shell has slept through, as MaySkipTicks allowed. They count towards
// every limit. Call it before the event that ends the sleep. A ping that became due leaves with the next Tick.
func (p *Peer) SkippedTicks(n int) {
	if n > 0 {
		p.now += uint64(n)
		p.restedTo = p.now
	}
}

// quorumDisconnected reports whether a leader has been without connections to a quorum for two pings. After a rest it
// counts from the last ping that it would have sent, so that followers have the usual time to connect again.
func (p *Peer) quorumDisconnected() bool {
	ping := uint64(p.cfg.PingTicks)
	return p.now-p.quorumContact(true) > 2*ping && p.now-p.restedTo > ping
}
