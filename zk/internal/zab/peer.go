package zab

import (
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
)

// The caller feeds a Peer with ticks and messages, and collects its work from Ready: messages to send, committed
// entries, and one disk write at a time. A session is a learner's attachment to its leader, not a client's session.

// afterWriteAction says what to do once no write is outstanding. Votes and handshakes wait for that, because they must
// describe the durable log.
type afterWriteAction uint8

const (
	afterWriteNothing afterWriteAction = iota
	afterWriteElect                    // start an election
	afterWriteJoin                     // open a new session with the same leader
)

// Peer is one server's part in the protocol. It is a value in memory: it does no I/O and starts nothing. All
// methods must be called from one goroutine at a time.
type Peer struct {
	cfg    Config
	others []contact // every other server ever seen; entries are never removed or reordered

	configs             []configAt    // the history's configurations that may still matter
	electorates         []*electorate // the quorum rules of the active configuration and, if any, of the pending one
	pendingConfigPos    uint64        // position of the pending configuration, 0 if none
	provenConfigVersion Zxid          // version of a configuration that some server knows to be committed
	isQuorumAlone       bool          // this server is a quorum
	removedFromVoters   bool          // the committed configuration gives this server no vote
	membershipsChanged  bool          // Ready has not reported the change yet
	reportedMemberships Memberships   // what Ready reported last
	readyMemberships    Memberships   // Ready.Memberships points here

	now             uint64 // ticks since New
	lastSkippedTick uint64 // the last tick that the caller slept through
	epochs          Epochs // durable
	// newcomer is set if the server may vote before its first synchronization; see Recovered.Newcomer.
	newcomer        bool
	newcomerMinVote Vote // Recovered.NewcomerMinVote: the oldest history that a newcomer may vote for
	// acceptedFrom is the leader from which this incarnation accepted epochs.Accepted, or 0 if an earlier incarnation
	// accepted it.
	acceptedFrom ServerID

	window window // the part of the history that is in memory
	// These positions count the entries of the history. Invariant: deliveredPos <= durablePos <= issuedPos.
	issuedPos    uint64 // up to here, entries were handed to a write
	durablePos   uint64
	committedPos uint64 // in state Leading and Following: known to be committed
	deliveredPos uint64 // handed out in Ready.Committed or covered by a snapshot

	write            Write     // the outstanding write
	writeOutstanding bool      // a write is outstanding
	writeHandedOut   bool      // Ready has returned it
	afterSync        []Message // to be sent once the write is durable
	lastWrite        WriteID
	disk             diskClock // times the writes, to notice a stalled disk
	afterWrite       afterWriteAction

	state        State
	leader       ServerID
	established  bool
	err          error
	reportedRole Role // what Ready last returned
	readyRole    Role // Ready.Role points here

	startup startup // of a voter that has not been synchronized since it started

	election  election
	following following
	leading   leading

	// These outboxes collect the work for the next Ready.
	msgs            outbox[Message]
	barriers        outbox[Barrier] // a barrier is a leader's request that a quorum confirm its leadership
	snapshotsWanted outbox[SnapshotWanted]
	historyWanted   outbox[HistoryWanted]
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
	if rec.Repairing { // the server has set damaged files aside, so it is not new although it may look empty
		rec.Bootstrap = false
		rec.Newcomer = false
	}

	// The voter mark says that the server holds all that it ever acknowledged, so a wiped server lacks it. Two kinds of
	// new server vote without a stored mark: one that founds an ensemble (Bootstrap), and one that joins a single
	// server (Newcomer).
	p := &Peer{
		cfg:             cfg,
		epochs:          Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch, VoterMark: rec.HasVoterMark || rec.Bootstrap},
		newcomer:        rec.Newcomer && !rec.HasVoterMark && !rec.Bootstrap,
		newcomerMinVote: rec.NewcomerMinVote,
		window:          window{base: rec.Snapshot, entries: rec.Entries[:len(rec.Entries):len(rec.Entries)]},
	}
	for _, e := range rec.Entries {
		p.window.bytes += len(e.Data)
	}

	p.startup.active = rec.HasVoterMark && cfg.StartWaitTicks > 0 // a restarted voter first waits for all voters
	if last := p.window.lastZxid(); last < rec.EpochStart {
		// The log has lost part of the current epoch's history, so that epoch must not win the peer an election.
		p.epochs.Current = min(p.epochs.Current, last.Epoch())
	}
	for _, m := range cfg.Initial.Members {
		p.ensureContact(m.ID) // even a former member may know the current ones
	}

	p.issuedPos = p.window.end()
	p.durablePos = p.issuedPos
	p.committedPos = p.window.pos(rec.Committed)
	p.deliveredPos = p.window.start
	p.resetConfigs(rec.Membership)
	p.noteConfigs(p.window.start, p.window.entries)
	p.reportedRole = Role{State: Looking}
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
	i := p.ensureContact(m.From)
	if i < 0 { // the sender's id is invalid, or there are too many contacts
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
		p.stepFromLearner(i, m)
	default:
		p.stepFromLeader(m)
	}
}

// Unreachable tells the peer that the connection with id broke or was refused. A follower leaves an unreachable leader
// at once, and an election does not wait for an unreachable server's vote. The next message from id clears the mark.
func (p *Peer) Unreachable(id ServerID) {
	i := p.contactIndex(id)
	if p.state == Failed || i < 0 {
		return
	}
	c := &p.others[i]
	c.unreachable = true
	// Forget the server's messages that were kept for later, and whom it followed.
	c.earlyNotification.Type = msgNone
	c.earlyFollowerInfo.Type = msgNone
	c.leaderOffer.Type = msgNone
	c.report.leader = 0

	switch {
	case p.state == Following && p.leader == id:
		p.becomeLooking()
	case p.state == Looking && p.afterWrite == afterWriteNothing:
		if p.election.vote.Leader == id {
			p.startElection()
			return
		}
		p.tally()
	}
}

// Heard tells the peer that a long message (a snapshot) from or to id is still in transfer, so id is alive and making
// progress.
func (p *Peer) Heard(id ServerID) {
	i := p.contactIndex(id)
	if i < 0 {
		return
	}
	switch {
	case p.state == Following && p.leader == id:
		p.following.heardAt = p.now
		p.following.progressAt = p.now
	case p.state == Leading:
		p.leading.progressAt = p.now
		if l := &p.leading.learners[i]; l.phase != learnerGone {
			l.heardAt = p.now
		}
	}
}

// Compact tells the peer that the caller has a durable snapshot up to upTo. The peer drops delivered entries up to
// there from memory, and a learner that lacks one of them will get SNAP.
func (p *Peer) Compact(upTo Zxid) {
	p.window.trim(min(p.window.pos(upTo), p.deliveredPos))
	if len(p.configs) > 1 {
		p.updateQuorums()
	}
}

// Status returns the peer's state.
func (p *Peer) Status() Status {
	s := Status{
		ID: p.cfg.ID, State: p.state, Leader: p.leader, Established: p.established, Voter: p.mayVote(),
		Epoch: p.roleEpoch(), AcceptedEpoch: p.epochs.Accepted, CurrentEpoch: p.epochs.Current,
		Round: p.election.round, Vote: p.election.vote, WindowBase: p.window.base, LastZxid: p.window.lastZxid(),
		Durable: p.window.zxid(p.durablePos), Committed: p.window.zxid(p.committedPos), Delivered: p.window.zxid(p.deliveredPos), Err: p.err,
	}
	for i := range p.leading.learners {
		if p.leading.learners[i].phase == learnerSynced {
			s.Learners++
		}
	}
	return s
}

// Recovered returns what New needs to create a replacement for this peer, as if the server had restarted. ok is false
// while a write is outstanding, because the disk's state is then unknown.
func (p *Peer) Recovered() (rec Recovered, ok bool) {
	rec = Recovered{
		HasVoterMark: p.epochs.VoterMark, AcceptedEpoch: p.epochs.Accepted, CurrentEpoch: p.epochs.Current,
		Snapshot: p.window.zxid(p.deliveredPos), Entries: p.window.slice(p.deliveredPos, p.durablePos),
		Committed: p.window.zxid(max(p.deliveredPos, min(p.committedPos, p.durablePos))),
	}
	for _, c := range p.configs {
		// Version 0 is the initial configuration, which comes from Config and not from the history.
		if c.pos <= p.deliveredPos && c.electorate.membership.Version != 0 {
			rec.Membership = c.electorate.membership
		}
	}
	return rec, !p.writeOutstanding
}

// WindowBytes returns how many bytes of history are in memory. A learner may be sent that many at once.
func (p *Peer) WindowBytes() int { return p.window.bytes }

// AppendSynced appends to dst the learners that this leader has synchronized.
func (p *Peer) AppendSynced(dst []ServerID) []ServerID {
	for i := range p.leading.learners {
		if p.leading.learners[i].phase == learnerSynced {
			dst = append(dst, p.others[i].id)
		}
	}
	return dst
}

// becomeLooking leaves whatever role the peer has and, once no write is outstanding, starts an election.
func (p *Peer) becomeLooking() {
	p.dropRoleState()
	p.state = Looking
	p.leader = 0
	p.established = false
	p.following = following{}
	p.deferUntilWritten(afterWriteElect)
}

// dropRoleState drops the state of the current session or leadership: entries not yet handed to a write, and barriers.
func (p *Peer) dropRoleState() {
	p.truncateAfter(p.issuedPos)
	p.committedPos = min(p.committedPos, p.issuedPos)
	p.leading.reset()
}

// deferUntilWritten runs an action once no write is outstanding, which may be at once.
func (p *Peer) deferUntilWritten(then afterWriteAction) {
	p.afterWrite = then
	if !p.writeOutstanding {
		p.runAfterWrite()
	}
}

func (p *Peer) runAfterWrite() {
	then := p.afterWrite
	p.afterWrite = afterWriteNothing
	switch then {
	case afterWriteElect:
		p.startElection()
	case afterWriteJoin:
		p.openSession()
	}
}

// fail moves the peer to the final state Failed.
func (p *Peer) fail(err error) {
	p.dropRoleState()
	p.state = Failed
	p.leader = 0
	p.established = false
	p.err = err
	p.afterWrite = afterWriteNothing
	p.following = following{}
	p.msgs.discard()
	p.snapshotsWanted.discard()
	p.historyWanted.discard()
}

func (p *Peer) roleEpoch() uint32 {
	switch p.state {
	case Following:
		return p.following.epoch
	case Leading:
		return p.leading.epoch
	}
	return 0
}

// mayVote reports whether this server has forgotten nothing that it acknowledged, so that its votes and ACKs may count.
func (p *Peer) mayVote() bool { return p.epochs.VoterMark || p.newcomer }

// send queues a message.
func (p *Peer) send(m Message) {
	m.From = p.cfg.ID
	p.msgs.add(m)
}

// checkInvariants asserts the invariants that hold between any two calls.
func (p *Peer) checkInvariants() {
	appliedInOrder := p.window.start <= p.deliveredPos && p.deliveredPos <= p.durablePos
	writtenInOrder := p.durablePos <= p.issuedPos && p.issuedPos <= p.window.end()
	positionsOK := appliedInOrder && writtenInOrder && p.committedPos <= p.window.end()
	ok := positionsOK && p.epochs.Current <= p.epochs.Accepted
	if !ok {
		invariant.Check(false, "%s", fmt.Sprintf("positions: start %d delivered %d durable %d issued %d end %d committed %d, epochs %+v",
			p.window.start, p.deliveredPos, p.durablePos, p.issuedPos, p.window.end(), p.committedPos, p.epochs))
	}
}
