package server

import (
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A touch lists the sessions whose clients a server has heard from. This file carries a touch to the leader, and has
// the leader's side: it restarts the sessions' timers (renew), and responds once a quorum has confirmed that it still
// leads (confirmRenewal). lease.go explains why.

// hasLeader reports whether this server leads, or may send requests to a leader.
func (s *loop) hasLeader() bool { return s.lead != nil || s.fence.passed }

// submitTouch passes a touch to the leader, which may be this server. Without a leader it drops the touch.
func (s *loop) submitTouch(w peer.Work) {
	switch {
	case s.lead != nil:
		s.renew(zab.ServerID(s.cfg.ID), &w)
	case s.fence.passed:
		s.sendToLeader(&w)
	}
}

// renew handles a touch at the leader. Touches wait neither behind writes nor for disks.
func (s *loop) renew(from zab.ServerID, w *peer.Work) {
	now := s.sessionMillis()
	renewed := make([]int64, 0, len(w.Sessions))
	for _, id := range w.Sessions {
		if s.lead.sessions.Touch(id, now) {
			renewed = append(renewed, id)
		}
	}
	if w.Session != confirmsTouches { // the sender is of an earlier release, and expects no response
		return
	}
	s.lead.barrierToken++
	if err := s.zab.Barrier(s.lead.barrierToken); err != nil {
		return // no longer leading: the sender repeats the touch to the next leader
	}
	s.lead.renewals[s.lead.barrierToken] = admittedWork{from, peer.Work{Nonce: w.Nonce, Seq: w.Seq, Sessions: renewed}}
}

// confirmRenewal responds to a touch, once a quorum has confirmed that this server led when the touch arrived.
func (s *loop) confirmRenewal(a *admittedWork) {
	allApplied := s.applied >= s.lead.inheritedZxid // else an entry of an earlier leader may still close a session
	sessions := slices.DeleteFunc(a.work.Sessions, func(id int64) bool { return !allApplied || !s.lead.sessions.Has(id) })
	s.reply(a.from, &a.work, peer.Work{Kind: peer.WorkRenewed, Sessions: sessions})
}
