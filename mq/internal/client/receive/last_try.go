package receive

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// The brokers count crashes, and make suspects wait (sharepartition/suspects.go). They leave one thing to the client:
// it runs one last try at a time, beside all its other work.
//
//  1. A broker reports that a last try is ready. The session goes on fetching other messages.
//  2. When the session next fetches and can take the client's Permit, it fetches in the mode Alone.
//  3. The end of that message's lease releases the Permit, and so does a fetch that brings none.

// Permit is the right to run a last try.
type Permit interface {
	// Available reports whether TryAcquire is likely to succeed.
	Available() bool
	TryAcquire() bool
	Release()
}

// IsLastTry reports whether the lease holds the client's Permit.
func (l *Lease) IsLastTry() bool { return l.member.r.lastTry == l }

// lastTryDue reports whether the session's next fetch is to take a last try.
func (s *Session) lastTryDue() bool { return s.hasLastTry && s.r.cfg.LastTry.Available() }

// chooseMode sets the mode of a fetch, and takes step 2 if that is due.
func (s *Session) chooseMode(req *Request) {
	r := s.r
	mode := share.SkipSuspects
	switch {
	case r.cfg.IgnoreSuspects:
		mode = share.Relaying
	case !s.hasLastTry:
		mode = share.StopAtSuspect
	case s.lastTryDue() && r.cfg.LastTry.TryAcquire():
		mode = share.Alone
		req.lastTry = true
		req.Records = 1
		req.Prefers = share.InTurn
		req.Wait = 0 // the broker has the message now, or not at all
	}

	if mode != s.mode && r.cfg.OnVivarium {
		s.mode = mode
		req.Mode = mode
		req.Worker = share.Worker{JobQueue: r.cfg.JobQueue, Uptime: r.now / millisecond, OnlyForwards: r.cfg.OnlyForwards}
	}
}

// applyLastTry applies the result of a fetch in the mode Alone. The session asks again until one brings nothing.
func (s *Session) applyLastTry(resp *Response, leases []*Lease) {
	s.hasLastTry = resp.locked() > 0
	if len(leases) == 0 {
		s.r.cfg.LastTry.Release()
		return
	}
	s.r.lastTry = leases[0]
}

// endLastTry takes step 3 for a lease that has ended, if it is a last try.
func (r *Receiver) endLastTry(l *Lease) {
	if r.lastTry == l {
		r.lastTry = nil
		r.cfg.LastTry.Release()
	}
}
