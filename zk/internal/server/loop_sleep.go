package server

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The server's event loop normally wakes at every tick. An idle server saves processor time by sleeping through several
// ticks. Two clocks count ticks, and must not go wrong by that: the one for Zab's timeouts, and the session clock, by
// which the leader expires sessions.
//
//  1. After a tick, scheduleTick begins a sleep if there is no work, and no timeout can expire before its end.
//  2. Events still wake the loop. countSleptTicks then adds the ticks that have passed to both clocks.
//  3. If the events were only signs of life, such as pings, the sleep goes on. Otherwise wakeIfBusy ends it.
//
// s.tick is the loop's period, not ZooKeeper's TickTime. Points in time are uptimes: durations since s.started.

const (
	// sleepsInSyncLimit is the least number of sleeps that fit into SyncLimit. A sleeping leader pings once per sleep.
	sleepsInSyncLimit = 5
	// sleepsInLease is the same for the session timeouts of this server's clients. A sleeping server neither repeats a
	// touch nor notices that a lease is overdue.
	sleepsInLease = 10
	shortSleepMax = beat.QuietPeriod / 2
)

// sleepTicks returns the length of an ordinary, short sleep in ticks. If it is below 2, the server never sleeps.
func (s *Server) sleepTicks() int {
	if s.cfg.LocalSessions { // connections then read the session clock, which stands still during a sleep
		return 0
	}
	return int(min(shortSleepMax, s.cfg.TickTime*time.Duration(s.cfg.SyncLimit)/sleepsInSyncLimit) / s.tick)
}

// scheduleTick sets the timer after a tick: for the next tick or, if the server is idle, for the end of a sleep.
func (s *loop) scheduleTick() {
	busy := s.activeSinceTick          // some event was more than a sign of life
	hasSlept := s.idleSleep.until != 0 // until is the end of the sleep, or 0 while the loop is awake
	s.activeSinceTick = false
	s.idleSleep = idleSleep{}

	// Only tests set s.pace. It stretches all timers of an idle cluster, which then needs no sleeps. Wake reports that
	// the cluster is not idle: there is an election, a disk write, or a disk fault that turns clients away.
	if !s.role.Established || s.outstandingWrite != nil || s.front.steppedAside.isSet() {
		s.pace.Wake()
	}
	if busy || s.sleepTicks() < 2 || s.timersStretched() {
		s.ticker.Again() // an ordinary tick
		return
	}

	now := time.Since(s.started)
	length := s.sleepLength(now, hasSlept)
	// During a sleep each touch is sent at once. So a client that is heard as the sleep ends has its event still ahead.
	renewalDue := !hasSlept && s.front.anyHeardSinceTouch.Load()
	maySleep := length > s.tick/2 && !renewalDue && s.idleFor(length) && s.zab.MaySkipTicks(s.sleepTicks())
	if !maySleep {
		s.ticker.Again()
		return
	}
	s.idleSleep = idleSleep{
		until:       now + length,
		ticksLeft:   int((length - s.tick/2) / s.tick), // rounded, and without the tick that ends the sleep
		touchesLeft: 1 + int(2*length/s.cfg.TickTime),  // for onClientHeard: two in a TickTime, as when awake
	}
	s.ticker.Reset(length)
}

func (s *loop) timersStretched() bool { return s.pace.Idle() }

// sleepLength returns how long a sleep that begins now would last. A long sleep, of beat.QuietPeriod (1 s), only
// follows another sleep. Sleeps end at multiples of their period, so that all parts of a process wake together.
func (s *loop) sleepLength(now time.Duration, hasSlept bool) time.Duration {
	period := time.Duration(s.sleepTicks()) * s.tick
	switch {
	case now < s.shortSleepsUntil:
		period = min(period, beat.IdlePeriod)
	case hasSlept && s.maySleepLong():
		period = beat.QuietPeriod
	default:
		forLeases := (s.leases.shortestTimeout / sleepsInLease).Truncate(beat.IdlePeriod)
		period = min(period, max(forLeases, beat.IdlePeriod))
	}
	length := beat.Next(s.tick/2, period) // to the next multiple of period that is over half a tick away
	if s.lead != nil {                    // this server is an established leader
		return min(length, s.reaper.IdleFor(now)) // wake for the next check of containers and TTL znodes
	}
	return length
}

// sleepsInSession is how many long sleeps every session must have left for one to begin. If the process is paused and
// resumed within a sleep, the loop does not notice, and counts that time against clients that it could not hear. The
// margin gives them time to be heard afterwards.
const sleepsInSession = 3

// maySleepLong reports whether a sleep may last for beat.QuietPeriod. Only a leader without peers sleeps so long, and
// not while its reserve of disk space needs a refill.
func (s *loop) maySleepLong() bool {
	if s.lead == nil || s.zab.HasPeers() || s.disk.reserves.ReserveShort() {
		return false
	}
	deadline, ok := s.lead.sessions.NextDeadline()
	return !ok || deadline > s.sessionMillis()+sleepsInSession*beat.QuietPeriod.Milliseconds()
}

// idleFor reports whether the server's own housekeeping has nothing to do for that long.
func (s *loop) idleFor(d time.Duration) bool {
	unfinished := s.hasOldVersions || s.mustDiscardHistory || s.snapshots.compactDue || !s.digests.Idle()
	damaged := len(s.damageToRewrite) > 0 || s.rewrite != nil || s.damageToRepair != nil
	if unfinished || damaged || len(s.requests) > 0 {
		return false
	}
	if s.lead == nil {
		return s.fence.passed // a learner must first have finished the exchange that lets it submit requests
	}
	// A late timer can advance the clock by another TickTime before the loop hears from any client.
	deadline, ok := s.lead.sessions.NextDeadline()
	return !ok || deadline > s.sessionMillis()+(d+s.cfg.TickTime).Milliseconds()
}

// shortSleepTime is how long a server sleeps for 100 ms at most after it has woken late. A longer sleep that ends late
// counts as only 100 ms. On a machine whose timers are always late, sessions would otherwise last far too long.
const shortSleepTime = time.Minute

// countSleptTicks advances the clocks by the part of a sleep that has passed.
func (s *loop) countSleptTicks() {
	if s.idleSleep.until == 0 {
		return
	}
	uptime := time.Since(s.started)
	sleptUntil := min(uptime, s.idleSleep.until)

	// Zab's clock. ticksLeft counts the ticks inside the sleep that Zab has not been told of. With a tick of 20 ms, a
	// sleep from 0 to 100 begins with 4: those at 20, 40, 60 and 80. At 50, two are still ahead, so two have passed.
	ticksAhead := int((s.idleSleep.until - sleptUntil - 1) / s.tick) // -1: a tick that is due just now has passed
	ticksPassed := max(s.idleSleep.ticksLeft-ticksAhead, 0)
	s.zab.SkippedTicks(ticksPassed)
	s.idleSleep.ticksLeft -= ticksPassed

	// The session clock, which last advanced at sessionClockAt. If the loop wakes late, the process may have been
	// paused ever since, so no more than beat.IdlePeriod counts.
	slept := sleptUntil - s.sessionClockAt
	if wokeLate := uptime-s.idleSleep.until > s.cfg.TickTime; wokeLate {
		slept = min(slept, beat.IdlePeriod)
		s.shortSleepsUntil = uptime + shortSleepTime
	}
	s.sessionClock.Add(int64(slept))
	s.sessionClockAt = sleptUntil
}

// wakeIfBusy ends a sleep if there is work. The next tick comes when it would have without the sleep.
func (s *loop) wakeIfBusy() {
	if s.idleSleep.until == 0 {
		return
	}
	if s.activeSinceTick || !s.zab.MaySkipTicks(s.sleepTicks()) {
		nextTick := s.idleSleep.until - time.Duration(s.idleSleep.ticksLeft)*s.tick
		s.ticker.Reset(nextTick - time.Since(s.started))
		s.idleSleep = idleSleep{}
	}
}

// signOfLife reports whether the event only shows that a peer or a client is alive.
func (e *event) signOfLife() bool {
	switch p := &e.fromPeer; p.Kind {
	case peer.EventMessage:
		return p.Message.Type == zab.MsgPing || p.Message.Type == zab.MsgPong
	case peer.EventWork:
		return p.Work.Kind == peer.WorkTouch || p.Work.Kind == peer.WorkRenewed
	}
	return e.kind == eventClientHeard
}

// onClientHeard sees to a "touch", which asks the leader to renew the sessions whose clients were heard. A sleeping
// loop sends it at once, but no more often than ticks would.
func (s *loop) onClientHeard() {
	if s.idleSleep.touchesLeft == 0 {
		s.activeSinceTick = true // the loop wakes or stays awake, and leaves the touch to its ticks
		return
	}
	s.idleSleep.touchesLeft--
	s.leases.touchSessions()
}
