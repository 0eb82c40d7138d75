package mq

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// verdictBatching lets a session send the verdicts of quick handlers together. A verdict is a message's outcome: an
// accept or a failure. Each request with verdicts costs the broker a disk sync. There are two ways to batch them:
//
//	the queue        the session                            until
//	has a backlog    lingers: it sends no request at all    the fetched messages are handled, or lingerTimer fires
//	is nearly empty  holds accepts back, but still fetches  acceptDelay has passed since it sent verdicts
//
// A failure or a call of Settle ends either wait. Neither applies if the user bounds the unsettled messages
// (InFlightMax).
type verdictBatching struct {
	lingerTimer   *time.Timer   // nil unless the session lingers
	acceptDelay   time.Duration // how long accepts may be held, as the broker said with the last messages
	inAcceptDelay bool          // verdicts were sent less than acceptDelay ago
}

// lingerLocked may begin to linger after a full fetch, whose duration is took. Suppose that a fetch of 100 messages
// took 5 ms, and the handlers need 1 ms for all of them. If the first verdict were sent at once, the next fetch would
// wait for its sync, and then for a second sync for the other 99. Waiting 1 ms puts all verdicts into that fetch.
//
// The session lingers for no longer than took, which is how long the 99 would have waited behind the first request.
func (s *shareSession) lingerLocked(took time.Duration) {
	wait := s.r.pace.Gather(took.Microseconds()) // 0 unless the handlers are quicker than the fetch
	neverLingers := s.r.q.cfg.InFlightMax > 0 || !s.r.onVivarium
	if wait == 0 || neverLingers || settleWaitsFor(s.verdicts) {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(time.Duration(wait)*time.Microsecond, func() {
		s.r.mu.Lock()
		defer s.r.mu.Unlock()
		if s.lingerTimer == timer {
			s.lingerTimer = nil
			wake.Up(s.wake)
		}
	})
	s.lingerTimer = timer
}

// endLingerLocked lets the session send again.
func (s *shareSession) endLingerLocked() {
	if s.lingerTimer != nil {
		s.lingerTimer.Stop()
		s.lingerTimer = nil
	}
}

// heldVerdictsMax bounds the verdicts that holdsAcceptsLocked holds back, since it looks at all of them each time.
const heldVerdictsMax = 64

// holdsAcceptsLocked reports whether the session has verdicts, and holds them back while it goes on fetching. When
// quick handlers keep up with the senders, each accept would otherwise cost a sync, which competes with the senders'
// syncs. Only the broker knows whether other messages could wait for an accept, so it grants the delay with each fetch
// (share.Partition.AcceptDelay). Any verdict that may not wait takes the others along.
func (s *shareSession) holdsAcceptsLocked() bool {
	if !s.inAcceptDelay || len(s.verdicts) == 0 || len(s.verdicts) > heldVerdictsMax {
		return false
	}
	r := s.r
	keepsUp := !s.expectsBacklog() && r.prefetchLimitLocked() > 0 // the limit is 0 for slow handlers
	// A crash repeats the messages whose accepts were held, and these receivers must keep such repeats few.
	limitsRepeats := r.q.cfg.InFlightMax > 0 || r.q.cfg.IgnoreSuspects
	if !keepsUp || limitsRepeats || r.stopped() {
		return false
	}
	return !slices.ContainsFunc(s.verdicts, func(v verdict) bool { return !v.mayWait })
}

// beginAcceptDelayLocked starts the period in which accepts are held back. It runs when verdicts are sent, so the
// first accept after a quiet time is sent at once.
func (s *shareSession) beginAcceptDelayLocked() {
	if s.inAcceptDelay || s.acceptDelay == 0 {
		return
	}
	s.inAcceptDelay = true
	time.AfterFunc(s.acceptDelay, func() {
		s.r.mu.Lock()
		defer s.r.mu.Unlock()
		s.inAcceptDelay = false
		wake.Up(s.wake)
	})
}
