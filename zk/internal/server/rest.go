package server

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// restsInSyncLimit is how many rests fit into SyncLimit at least. A resting leader pings once a rest.
const restsInSyncLimit = 5

// rest is a run of ticks that an idle loop sleeps through. The clocks count them all the same, and a rest begins only
// if no limit can run out in it. Any event but a sign of life ends it.
type rest struct {
	until   time.Duration // since started: the tick that ends it; 0: the loop does not rest
	ticks   int           // before that one, which the protocol has not been told of
	touches int           // how often the leader may still be told of clients in it
}

// restTicks is the length of a rest; below 2 the server never rests.
func (s *Server) restTicks() int {
	if s.cfg.LocalSessions { // connections read the clock of sessions themselves
		return 0
	}
	return int(min(beat.Rest, s.cfg.TickTime*time.Duration(s.cfg.SyncLimit)/restsInSyncLimit) / s.tick)
}

// sleep sets the timer after a tick.
func (s *loop) sleep() {
	stirred, n := s.stirred, s.restTicks()
	s.stirred, s.rest = false, rest{}
	if !stirred && n > 1 {
		now, d := time.Since(s.started), beat.Next(s.tick/2, time.Duration(n)*s.tick)
		if s.idleUntil(now, now+d) && s.peer.MayRest(n) {
			s.rest = rest{until: now + d, ticks: int((d - s.tick/2) / s.tick), touches: 1 + int(2*d/s.cfg.TickTime)}
			s.ticker.Reset(d)
			return
		}
	}
	s.ticker.Again()
}

// idleUntil reports whether the server's own housekeeping has nothing to do before end.
func (s *loop) idleUntil(now, end time.Duration) bool {
	if s.heard.Load() || s.unswept || s.yielding || s.poll.open || len(s.wanted)+len(s.requests) > 0 {
		return false
	}
	if s.lead == nil {
		return s.fence.passed
	}
	if every := s.cfg.ContainerCheckInterval; every >= 0 && (len(s.reaper.due) > 0 || end-s.reaper.looked >= every) {
		return false
	}
	// A late timer moves the clock by another TickTime, before the loop has read of any client.
	deadline, ok := s.lead.sessions.NextDeadline()
	return !ok || deadline > s.now()+(end-now+s.cfg.TickTime).Milliseconds()
}

// catchUp moves the clocks over the part of a rest that has passed.
func (s *loop) catchUp() {
	if s.rest.until == 0 {
		return
	}
	now := min(time.Since(s.started), s.rest.until)
	left := min(int((s.rest.until-now-1)/s.tick), s.rest.ticks)
	s.peer.Rested(s.rest.ticks - left)
	s.rest.ticks = left
	s.sessionClock.Add(int64(now - s.tickedAt))
	s.tickedAt = now
}

// wakeIfStirred ends a rest that events have disturbed: the next tick comes when it would have without the rest.
func (s *loop) wakeIfStirred() {
	if s.rest.until != 0 && (s.stirred || !s.peer.MayRest(s.restTicks())) {
		s.ticker.Reset(s.rest.until - time.Duration(s.rest.ticks)*s.tick - time.Since(s.started))
		s.rest = rest{}
	}
}

// signOfLife reports whether the event says only that a peer or a client is there.
func (e *event) signOfLife() bool {
	switch e.kind {
	case eventMessage:
		return e.message.Type == zab.MsgPing || e.message.Type == zab.MsgPong
	case eventWork:
		return e.work.Kind == workTouch
	}
	return e.kind == eventClientHeard
}

// onClientHeard tells the leader at once if the next tick is far away, but no more often than ticks would.
func (s *loop) onClientHeard() {
	if s.rest.touches == 0 {
		s.stirred = true
		return
	}
	s.rest.touches--
	s.touchSessions()
}
