package server

import (
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// fewAtATime is how many requests do not fill a batch: what they make is sent by
// who made it, by a system call if it must be. More are better sent by a goroutine
// that is woken for it, and until it runs there may be more still.
const fewAtATime = 1

// eventsKeepMax bounds what a flood leaves behind in the mailbox, and
// sweepPerTick the old versions that an idle server's tree gives up at a time.
const (
	eventsKeepMax = 1 << 13
	sweepPerTick  = 1 << 12
)

// loop is a server as its loop knows it. Its methods, and what it has beside the Server, belong to that goroutine: others
// reach it by Server.onLoop and the mailbox only. Before it runs, it belongs to whoever starts the server.
type loop struct {
	*Server

	peer     *zab.Peer
	rand     *rand.Rand
	role     zab.Role
	writing  *zab.Write // at the disk
	applied  zab.Zxid
	requests map[uint64]*submission // by seq: no outcome yet
	seq      uint64
	syncs    []pendingSync
	held     []heldReply
	fence    fence
	lead     *leadership // nil unless an established leader
	pending  *Membership // proposed, and not known to be agreed upon; may be nil
	told     *Membership // by another server; may be nil, or older than what is known by now
	batch    batch
	reading  map[zab.ServerID]*zab.HistoryWanted // from the log, for whom; of the present role; may be nil
	digestState
	identityState
	asideState

	ticker  beat.Timer
	ticks   int // that the loop was woken for
	rest    rest
	stirred bool // by more than signs of life, since the last tick
	unswept bool // the tree has more old versions to give up

	reaper       reaper
	quotaWarned  time.Duration // since started
	lookingSince time.Duration // since started
	tickedAt     time.Duration // since started
	waitingSaid  time.Duration // since started
	housekept    time.Duration // since started
	strandedAt   time.Duration
	appliedSince int // the last snapshot
	appliedBytes int
	purgedAt     time.Duration // since started
	snapshotting bool

	// scratch
	txn, admitting tree.Txn
	res            tree.Result
	watchers       []*watch.Watcher[*conn]
	frame          []byte // of an event
	touched        []int64
	expired        []int64
}

// run is the goroutine that owns the protocol's state, the tree's writer side
// and the table of requests. Everything else talks to it through the mailbox.
func (s *loop) run() {
	s.ticker = beat.New(s.tick)
	defer s.ticker.Stop()
	var events []event
	s.drain()
	for {
		if s.lead != nil {
			s.lead.timed = false
		}
		few, first := true, zab.ServerID(0)
		select {
		case <-s.ctx.Done():
			return
		case <-s.ticker.C:
			s.catchUp()
			s.onTick()
			s.sleep()
		case <-s.inbox.wake:
			nowait.Gather()
			events = s.inbox.take(events[:0])
			s.catchUp()
			for i := range events {
				s.stirred = s.stirred || !events[i].signOfLife()
				s.onEvent(&events[i])
			}
			few = len(events) <= fewAtATime
			if len(events) > 0 {
				first = events[0].peer
			}
			clear(events)
			if cap(events) > eventsKeepMax {
				events = nil
			}
		}
		s.drain()
		s.flushLinks(few, first)
		s.wakeIfStirred()
	}
}

func (s *loop) onEvent(e *event) {
	switch e.kind {
	case eventMessage:
		s.peer.Step(*e.message)
		s.tellMembers(e.message)
	case eventUnreachable:
		delete(s.cards, e.peer)
		s.peer.Unreachable(e.peer)
	case eventHeard:
		s.peer.Heard(e.peer)
	case eventClientHeard:
		s.onClientHeard()
	case eventWork:
		s.onWork(e.peer, e.work)
	case eventCard:
		s.onCard(e.peer, e.card)
	case eventSubmission:
		s.onRequest(e.submission)
	case eventPersisted:
		s.onPersisted(e)
	case eventSnapshotted:
		s.onSnapshotted(e)
	case eventCall:
		e.call(s)
	}
}

// drain does what the protocol wants done, until it wants nothing, or the
// server has failed: then nothing more is applied or said.
func (s *loop) drain() {
	defer func() { s.taken = releaseUnsent(s.taken) }()
	for s.ctx.Err() == nil {
		rd, ok := s.peer.Ready()
		if s.beforeDoing(&rd); s.ctx.Err() != nil {
			return
		}
		for i := range rd.Messages {
			s.sendZab(&rd.Messages[i])
		}
		s.taken = releaseUnsent(s.taken)
		if !ok {
			return
		}
		if rd.Persist != nil {
			s.writing = rd.Persist
			if s.lead == nil {
				s.observe(&s.stats.progress.proposed, rd.Persist.Entries)
			}
			if !s.cfg.inMemory {
				s.disk <- diskWrite{write: rd.Persist, afterSync: rd.AfterSync}
			}
		}
		if rd.Memberships != nil {
			s.onMemberships(rd.Memberships) // before what waited for the last one to be applied is decided
		}
		s.apply(rd.Committed)
		for _, b := range rd.Barriers {
			s.onBarrier(b)
		}
		s.wantSnapshots(rd.SnapshotsWanted)
		for i := range rd.HistoryWanted {
			s.readHistory(rd.HistoryWanted[i])
		}
		if rd.Role != nil {
			s.onRole(rd.Role)
		}
		s.proveMembership()
		if rd.Persist != nil && s.cfg.inMemory {
			e := s.makeDurable(diskWrite{write: rd.Persist, afterSync: rd.AfterSync})
			s.onPersisted(&e)
		}
	}
}

func (s *loop) sendZab(m *zab.Message) {
	l := s.link(m.To)
	switch m.Type {
	case zab.MsgDiff, zab.MsgTrunc:
		s.stats.diffs.Add(1)
		l.expect(s.peer.WindowBytes())
	case zab.MsgSnap:
		s.stats.snaps.Add(1)
		l.expect(s.peer.WindowBytes() + s.treeBytes())
	}
	if l != nil {
		l.sendZab(m)
	}
}

// onPersisted hears of a durable write. A snapshot's tree goes live first, so
// that what is committed next is applied to it.
func (s *loop) onPersisted(e *event) {
	w := s.writing
	s.writing = nil
	if e.err == nil && w.Kind == zab.WriteSnapshot {
		s.goLive(w.Snapshot.(*installedSnapshot).tree)
	}
	if e.err == nil {
		s.noteHistory(w)
		s.observe(&s.stats.progress.synced, w.Entries)
	}
	kind := w.Kind // the peer's, until it hears of it
	s.peer.Persisted(e.write, e.err)
	if kind == zab.WriteCurrentEpoch && s.card.Load().has(cardPart) {
		s.tellCard()
	}
	if s.yielding {
		s.settleIn()
	}
}

// onTick advances the clocks of the protocol and of sessions.
func (s *loop) onTick() {
	s.ticks++
	s.peer.Tick()
	if s.lead != nil {
		s.stats.leads(s.peer, len(s.lead.barriers))
	}
	s.offerSnapshots()
	now := time.Since(s.started)
	s.advanceClock(now)
	s.reap(now)
	if now-s.housekept < s.cfg.TickTime/2 {
		return
	}
	s.housekept = now
	s.startOver()
	s.settleIn()
	s.noteAwaited()
	s.repeatCard()
	s.explainWaiting(now)
	s.unswept = s.tree.Load().Sweep(sweepPerTick)
	s.forgetClosed()
	s.touchLocals()
	s.touchSessions()
	s.expireSessions()
	s.dropStranded(now)
	s.checkReadOnly(now)
	s.checkPoll(now)
	s.snapshotIfDue()
	s.purgeIfDue(now)
	s.pruneAsideIfDue(now)
}
