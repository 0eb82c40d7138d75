package server

import (
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server keeps a client sure of its session only while a leader with a quorum is known to have renewed it (R26).
//
// The server tells the leader which sessions it has heard from (a touch). The leader restarts their timers, has a
// quorum confirm that it still leads, and responds. Every later leader begins after that confirmation, with fresh
// timers. So no leader expires such a session within its timeout from the time at which the touch left.

// confirmsTouches is put in the Session field of WorkFenced and WorkTouch by a sender that knows WorkRenewed. Earlier
// releases leave that field zero, and ignore it.
const confirmsTouches = 1

var errNotRenewed = errors.New("zk: no leader has confirmed the session for two thirds of its timeout")

// renewalState is the loop's state of touches. Its times count from env.started.
type renewalState struct {
	legacyLeader  bool          // the last leader is of a release that confirms no touches
	lastTouch     time.Duration // when the last touch left
	lastConfirmed time.Duration // when the last touch left that the leader has confirmed
}

// touchSessions tells the leader which of this server's clients have been heard from. It disconnects clients whose
// sessions may expire soon, because the leader does not respond.
func (s *loop) touchSessions() {
	now := time.Since(s.started)
	hasLeader := s.lead != nil || s.fence.passed
	if hasLeader {
		s.front.heard.Store(false)
	}
	s.front.pinged.Store(false)
	s.front.touchLocals()

	var overdue []*conn
	s.touched = s.touched[:0]
	s.front.pub.RLock()
	for _, c := range s.front.clients {
		if c.local.Load() { // touchLocals handles local sessions
			continue
		}
		if c.heard.Load() {
			c.lease.markUnconfirmed(now)
			if hasLeader { // otherwise heard stays set until a leader can be told
				c.heard.Store(false)
			}
			if hasLeader || s.legacyLeader {
				s.touched = append(s.touched, c.session)
			}
		}
		if !c.readOnly && !s.legacyLeader && c.lease.overdue(now, c.timeout) {
			overdue = append(overdue, c)
		}
	}
	s.front.pub.RUnlock()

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
	w := peer.Work{Kind: peer.WorkTouch, Seq: uint64(now), Session: confirmsTouches, Sessions: s.touched}
	switch {
	case s.lead != nil:
		s.renew(zab.ServerID(s.cfg.ID), &w)
	case s.fence.passed:
		s.sendToLeader(&w)
	}
	if s.legacyLeader {
		s.onRenewed(&w)
	}
}

// touchesDue reports whether touchSessions must run before the next housekeeping.
func (s *loop) touchesDue() bool { return s.front.pinged.Load() || s.lastConfirmed < s.lastTouch }

// touchAgain repeats the touches that an earlier leader has left unconfirmed.
func (s *loop) touchAgain() {
	s.front.retouchUnconfirmed()
	s.lastConfirmed = s.lastTouch
	s.touchSessions()
}

// renew handles a touch at the leader. Touches wait neither behind writes nor for disks.
func (s *loop) renew(from zab.ServerID, w *peer.Work) {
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
	if err := s.zab.Barrier(s.lead.token); err == nil {
		s.lead.renewals[s.lead.token] = admitted{from, peer.Work{Nonce: w.Nonce, Seq: w.Seq, Sessions: renewed}}
	}
}

// confirmRenewal responds to a touch, once a quorum has confirmed that this server led when the touch arrived.
func (s *loop) confirmRenewal(a *admitted) {
	allApplied := s.applied >= s.lead.inherited // else an entry of an earlier leader may still close a session
	sessions := slices.DeleteFunc(a.work.Sessions, func(id int64) bool { return !allApplied || !s.lead.sessions.Has(id) })
	s.reply(a.from, &a.work, peer.Work{Kind: peer.WorkRenewed, Sessions: sessions})
}

// onRenewed handles the leader's response to a touch.
func (s *loop) onRenewed(w *peer.Work) {
	at := time.Duration(w.Seq)
	s.lastConfirmed = max(s.lastConfirmed, at)
	s.front.extendLeases(w.Sessions, at)
	if len(w.Sessions) == 0 { // the leader may still be applying its history: the next tick asks again
		s.front.retouchUnconfirmed()
		s.front.pinged.Store(true)
		s.busy = true
	}
}
