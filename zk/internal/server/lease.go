package server

import (
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server keeps a client sure of its session only while a leader with a quorum is known to have renewed it (R26).
//
// The server tells the leader which sessions it has heard from (a touch). The leader restarts their timers, has a
// quorum confirm that it still leads, and responds. Every later leader begins after that confirmation, with fresh
// timers. So no leader expires such a session within its timeout from the time at which the touch left.

// confirmsTouches, as the Session of workFenced and workTouch, says that the sender knows workRenewed. Earlier releases
// leave the field zero and ignore it.
const confirmsTouches = 1

var errNotRenewed = errors.New("zk: no leader has confirmed the session for two thirds of its timeout")

// renewalState is the loop's state of touches. Its times count from Server.started.
type renewalState struct {
	oldLeader     bool          // the last leader is of a release that confirms no touches
	lastTouch     time.Duration // when the last touch left
	lastConfirmed time.Duration // when the last touch left that the leader has confirmed
}

// touchSessions tells the leader which of this server's clients have been heard from. It disconnects clients whose
// sessions may expire soon, because the leader does not respond.
func (s *loop) touchSessions() {
	now := time.Since(s.started)
	hasLeader := s.lead != nil || s.fence.passed
	if hasLeader {
		s.heard.Store(false)
	}
	s.pinged.Store(false)
	s.touchLocals()

	var overdue []*conn
	s.touched = s.touched[:0]
	s.pub.RLock()
	for _, c := range s.clients {
		if c.local.Load() { // touchLocals handles local sessions
			continue
		}
		if c.heard.Load() {
			c.lease.await(now)
			if hasLeader { // otherwise the mark stays until a leader can be told
				c.heard.Store(false)
			}
			if hasLeader || s.oldLeader {
				s.touched = append(s.touched, c.session)
			}
		}
		if !c.readOnly && !s.oldLeader && c.lease.overdue(now, c.timeout) {
			overdue = append(overdue, c)
		}
	}
	s.pub.RUnlock()

	for _, c := range overdue {
		c.close(errNotRenewed)
	}
	if len(s.touched) > 0 {
		s.sendTouch(now)
	}
}

// sendTouch sends s.touched to the leader. Under a leader of an earlier release it takes the renewal for granted.
func (s *loop) sendTouch(now time.Duration) {
	s.lastTouch = now
	w := peerWork{Kind: workTouch, Seq: uint64(now), Session: confirmsTouches, Sessions: s.touched}
	switch {
	case s.lead != nil:
		s.renew(zab.ServerID(s.cfg.ID), &w)
	case s.fence.passed:
		s.sendToLeader(&w)
	}
	if s.oldLeader {
		s.onRenewed(&w)
	}
}

// touchesDue reports whether touchSessions must run before the next housekeeping.
func (s *loop) touchesDue() bool { return s.pinged.Load() || s.lastConfirmed < s.lastTouch }

// touchAgain repeats the touches that an earlier leader has left unconfirmed.
func (s *loop) touchAgain() {
	s.markAwaited()
	s.lastConfirmed = s.lastTouch
	s.touchSessions()
}

// markAwaited puts the sessions that wait for a confirmation into the next touch.
func (s *loop) markAwaited() {
	s.pub.RLock()
	for _, c := range s.clients {
		if c.lease.awaited {
			c.heard.Store(true)
		}
	}
	s.pub.RUnlock()
}

// renew handles a touch at the leader. Touches wait neither behind writes nor for disks.
func (s *loop) renew(from zab.ServerID, w *peerWork) {
	now := s.now()
	renewed := make([]int64, 0, len(w.Sessions))
	for _, id := range w.Sessions {
		if s.lead.sessions.Touch(id, now) {
			renewed = append(renewed, id)
		}
	}
	if w.Session != confirmsTouches {
		return
	}
	s.lead.token++
	if err := s.peer.Barrier(s.lead.token); err == nil {
		s.lead.renewals[s.lead.token] = admitted{from, peerWork{Nonce: w.Nonce, Seq: w.Seq, Sessions: renewed}}
	}
}

// confirmRenewal responds to a touch, once a quorum has confirmed that this server led when the touch arrived.
func (s *loop) confirmRenewal(a *admitted) {
	allApplied := s.applied >= s.lead.history // else an entry of an earlier leader may still close a session
	sessions := slices.DeleteFunc(a.work.Sessions, func(id int64) bool { return !allApplied || !s.lead.sessions.Has(id) })
	s.reply(a.from, &a.work, peerWork{Kind: workRenewed, Sessions: sessions})
}

// onRenewed handles the leader's response to a touch.
func (s *loop) onRenewed(w *peerWork) {
	at := time.Duration(w.Seq)
	s.lastConfirmed = max(s.lastConfirmed, at)
	s.extendLeases(w.Sessions, at)
	if len(w.Sessions) == 0 { // the leader may still be applying its history: the next tick asks again
		s.markAwaited()
		s.pinged.Store(true)
		s.busy = true
	}
}

// extendLeases records at the sessions' connections that the sessions were renewed at the given time or later.
func (s *loop) extendLeases(sessions []int64, at time.Duration) {
	for _, id := range sessions {
		s.pub.RLock()
		c := s.bySession[id]
		s.pub.RUnlock()
		if c != nil {
			c.extendLease(at, len(sessions) <= fewAtATime)
		}
	}
}

// touchLocals keeps the timers of local sessions, which this server alone renews.
func (s *loop) touchLocals() {
	if s.locals.len() == 0 {
		return
	}
	s.pub.RLock()
	var heard []int64
	for _, c := range s.clients {
		if c.local.Load() && c.heard.Swap(false) {
			heard = append(heard, c.session)
		}
	}
	s.pub.RUnlock()
	for _, id := range s.locals.touch(heard, s.now()) {
		s.log.Info("local session expired", "session", sessionID(id))
		s.endSession(id, errSessionClosed)
	}
	s.extendLeases(heard, time.Since(s.started))
}
