package server

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// eventsKeepMax bounds the mailbox capacity that is kept after a burst. sweepPerTick bounds the old versions that an
// idle server's tree frees at a time.
const (
	eventsKeepMax = 1 << 13
	sweepPerTick  = 1 << 12
)

// run is the goroutine that owns the protocol's state, the tree's writer side
// and the table of requests. Everything else talks to it through the mailbox.
func (s *loop) run() {
	s.ticker = s.pace.New(s.tick)
	defer s.ticker.Stop()
	var events []event
	s.drain()
	for {
		s.clock.step()
		few, first := true, zab.ServerID(0)
		select {
		case <-s.ctx.Done():
			return
		case <-s.ticker.C:
			s.catchUp()
			s.onTick()
			s.sleep()
		case <-s.inbox.wake:
			s.gather()
			events = s.inbox.take(events[:0])
			if len(events) > max(1, len(*s.links.Load())) { // a lone write brings one message of each peer
				s.gathers = gatherRounds
			}
			s.catchUp()
			for i := range events {
				s.busy = s.busy || !events[i].signOfLife()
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
		s.clock.step()
		s.drain()
		s.flushLinks(few, first)
		s.wakeIfBusy()
	}
}

// gatherRounds is for how many rounds after a batch the loop expects another.
const gatherRounds = 16

// gather lets runnable goroutines add to the mailbox, if there have been batches lately. A lone client has nothing to
// add, and yielding would make its writes take a fifth longer.
func (s *loop) gather() {
	if s.gathers > 0 {
		s.gathers--
		nowait.Gather()
	}
}

func (s *loop) onEvent(e *event) {
	if e.kind == eventSubmission || e.kind == eventPersisted {
		s.pace.Wake()
	}
	switch e.kind {
	case eventMessage:
		s.peer.Step(*e.message)
		s.tellMembers(e.message)
	case eventUnreachable:
		delete(s.peerInfos, e.peer)
		s.ledger.Forget(int64(e.peer))
		s.peer.Unreachable(e.peer)
	case eventHeard:
		s.peer.Heard(e.peer)
	case eventClientHeard:
		s.onClientHeard()
	case eventWork:
		s.onWork(e.peer, e.work)
	case eventPeerInfo:
		s.onPeerInfo(e.peer, e.info)
	case eventReached:
		s.reached = true
		s.followMove()
	case eventInvited:
		s.invited = s.invited || !s.role.Established
		s.followMove()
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

// drain carries out the protocol's Ready values until there are none. Once the server has failed, it applies and sends
// nothing more.
func (s *loop) drain() {
	defer func() { s.taken = releaseUnsent(s.taken) }()
	for s.ctx.Err() == nil {
		rd, ok := s.peer.Ready()
		s.beforeDoing(&rd)
		if s.ctx.Err() != nil {
			return
		}
		for i := range rd.Messages {
			s.sendZab(&rd.Messages[i])
		}
		s.taken = releaseUnsent(s.taken)
		if !ok {
			return
		}
		onLoop := rd.Persist != nil && s.writesOnLoop()
		if rd.Persist != nil {
			s.writing = rd.Persist
			if s.lead == nil {
				s.observe(&s.stats.progress.proposed, rd.Persist.Entries)
			}
			if !onLoop {
				s.disk <- diskWrite{write: rd.Persist, afterSync: rd.AfterSync}
			}
		}
		if rd.Memberships != nil {
			s.onMemberships(rd.Memberships) // first: work that waited for the last one to be applied is decided in apply
		}
		if len(rd.Committed) > 1 {
			s.gathers = gatherRounds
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
		s.followMove()
		if onLoop {
			s.writeOnLoop(diskWrite{write: rd.Persist, afterSync: rd.AfterSync})
		}
	}
}

// writesOnLoop reports whether the next write takes no time to speak of, so that no goroutine is woken for it.
func (s *loop) writesOnLoop() bool {
	return s.cfg.memory != nil && !s.taskRunning && !s.cfg.memory.Hung()
}

// writeOnLoop performs a write to memory. If that fails, the disk goroutine repeats it.
func (s *loop) writeOnLoop(w diskWrite) {
	began := s.clock.read()
	s.watchdog.Enter()
	err := s.persist(&w)
	s.watchdog.Leave()
	s.clock.step()
	if err != nil && s.mayRepeat(err) {
		s.disk <- w
		return
	}
	e := s.written(&w, s.clock.read().Sub(began), err)
	s.onPersisted(&e)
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

// onPersisted handles a completed durable write. A snapshot's tree goes live first, so that the next committed entries
// are applied to it.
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
	kind := w.Kind // w belongs to the peer again after Persisted
	s.peer.Persisted(e.write, e.err)
	s.checkDisk()
	if kind == zab.WriteCurrentEpoch && e.err == nil {
		s.endRepair()
	}
	if kind == zab.WriteCurrentEpoch && s.info.Load().has(infoPart) {
		s.announceInfo()
	}
	if s.yielding {
		s.settleIn()
	}
	s.mendIfDue() // a busy server is between two writes only now
}

// onTick advances the clocks of the protocol and of sessions.
func (s *loop) onTick() {
	s.ticks++
	if s.progress.Swap(false) {
		s.peer.Writing()
	}
	s.peer.Tick()
	s.checkDisk()
	if s.lead != nil {
		s.stats.leads(s.peer, len(s.lead.barriers))
	}
	s.offerSnapshots()

	now := time.Since(s.started)
	s.advanceClock(now)
	s.reap(now)
	if now-s.housekept < s.cfg.TickTime/2 {
		if s.touchesDue() {
			s.touchSessions()
		}
		return
	}

	s.housekept = now
	s.dates.Read() // logs a step, on followers too
	s.startOver()
	s.repairIfDue(now)
	s.mendIfDue()
	s.settleIn()
	s.mendMembership()
	s.followMove()
	s.noteAwaited()
	s.repeatInfo()
	s.explainWaiting(now)
	s.unswept = s.tree.Load().Sweep(sweepPerTick)

	s.forgetClosed()
	s.touchSessions()
	s.expireSessions()
	s.dropStranded(now)
	s.checkReadOnly(now)
	s.checkPoll(now)

	s.keepSpace(true)
	s.snapshotIfDue()
	s.purgeIfDue(now)
	s.pruneAsideIfDue(now)
}

// sleepsInSyncLimit is the least number of sleeps that fit into SyncLimit. A sleeping leader pings once per sleep.
const sleepsInSyncLimit = 5

// sleepTicks returns the length of a sleep. If it is below 2, the server never sleeps.
func (s *Server) sleepTicks() int {
	if s.cfg.LocalSessions { // connections read the session clock themselves
		return 0
	}
	return int(min(beat.IdlePeriod, s.cfg.TickTime*time.Duration(s.cfg.SyncLimit)/sleepsInSyncLimit) / s.tick)
}

// sleep sets the timer after a tick.
func (s *loop) sleep() {
	busy, n := s.busy, s.sleepTicks()
	s.busy, s.idleSleep = false, idleSleep{}
	if !s.role.Established || s.writing != nil || s.aside.isOpen() {
		s.pace.Wake()
	}
	if !busy && n > 1 && !s.pace.Idle() { // in idle mode, all servers count one tick a round
		now, d := time.Since(s.started), beat.Next(s.tick/2, time.Duration(n)*s.tick)
		if s.idleUntil(now, now+d) && s.peer.MaySkipTicks(n) {
			s.idleSleep = idleSleep{until: now + d, ticks: int((d - s.tick/2) / s.tick), touches: 1 + int(2*d/s.cfg.TickTime)}
			s.ticker.Reset(d)
			return
		}
	}
	s.ticker.Again()
}

// idleUntil reports whether the server's own housekeeping has nothing to do before end.
func (s *loop) idleUntil(now, end time.Duration) bool {
	unfinished := s.unswept || s.yielding || s.poll.open
	if s.heard.Load() || unfinished || len(s.wanted)+len(s.requests)+len(s.damage) > 0 {
		return false
	}
	if s.lead == nil {
		return s.fence.passed
	}
	if s.cfg.ContainerCheckInterval >= 0 && (s.reaper.busy() || end >= s.reaper.scanAt) {
		return false
	}
	// A late timer can advance the clock by another TickTime before the loop hears from any client.
	deadline, ok := s.lead.sessions.NextDeadline()
	return !ok || deadline > s.now()+(end-now+s.cfg.TickTime).Milliseconds()
}

// catchUp advances the clocks by the part of a sleep that has passed.
func (s *loop) catchUp() {
	if s.idleSleep.until == 0 {
		return
	}
	now := min(time.Since(s.started), s.idleSleep.until)
	left := min(int((s.idleSleep.until-now-1)/s.tick), s.idleSleep.ticks)
	s.peer.SkippedTicks(s.idleSleep.ticks - left)
	s.idleSleep.ticks = left
	s.sessionClock.Add(int64(now - s.tickedAt))
	s.tickedAt = now
}

// wakeIfBusy ends a sleep if events have arrived. The next tick comes when it would have without the sleep.
func (s *loop) wakeIfBusy() {
	if s.idleSleep.until != 0 && (s.busy || !s.peer.MaySkipTicks(s.sleepTicks())) {
		s.ticker.Reset(s.idleSleep.until - time.Duration(s.idleSleep.ticks)*s.tick - time.Since(s.started))
		s.idleSleep = idleSleep{}
	}
}

// signOfLife reports whether the event only shows that a peer or a client is alive.
func (e *event) signOfLife() bool {
	switch e.kind {
	case eventMessage:
		return e.message.Type == zab.MsgPing || e.message.Type == zab.MsgPong
	case eventWork:
		return e.work.Kind == workTouch || e.work.Kind == workRenewed
	}
	return e.kind == eventClientHeard
}

// onClientHeard touches sessions at the leader at once if the next tick is far away, but no more often than ticks
// would.
func (s *loop) onClientHeard() {
	if s.idleSleep.touches == 0 {
		s.busy = true
		return
	}
	s.idleSleep.touches--
	s.touchSessions()
}
