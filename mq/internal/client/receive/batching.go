package receive

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// verdictBatching lets a session send the verdicts of quick handlers together, since each request with verdicts costs
// the broker a disk sync. There are two ways:
//
//	the queue        the session                            until
//	has a backlog    lingers: it sends no request at all    the fetched messages are handled, or lingerUntil
//	is nearly empty  holds accepts back, but still fetches  acceptDelay has passed since it sent verdicts
//
// A failure, or an awaited or urgent verdict, ends either wait. Neither applies with Config.InFlightMax.
type verdictBatching struct {
	lingerUntil      int64
	acceptDelay      int64 // how long accepts may be held, as the broker said with the last messages
	holdAcceptsUntil int64
}

func (s *Session) lingers() bool { return s.r.now < s.lingerUntil }

// linger may begin to linger after a full fetch, whose duration is took. Suppose that a fetch of 100 messages took
// 5 ms, and the handlers need 1 ms for all of them. If the first verdict were sent at once, the next fetch would wait
// for its sync, and then for a second sync for the other 99. Waiting 1 ms puts all verdicts into that fetch.
//
// The session lingers for no longer than took, which is how long the 99 would have waited behind the first request.
func (s *Session) linger(took int64) {
	r := s.r
	wait := r.pace.Gather(took) // 0 unless the handlers are quicker than the fetch
	neverLingers := r.cfg.InFlightMax > 0 || !r.cfg.OnVivarium
	if wait == 0 || neverLingers || slices.ContainsFunc(s.verdicts, isUrgent) {
		return
	}
	s.lingerUntil = r.now + wait
	r.emit(Event{Kind: EventWakeLater, Session: s, After: wait})
}

// heldVerdictsMax bounds the verdicts that holdsAccepts holds back, since it looks at all of them each time.
const heldVerdictsMax = 64

// holdsAccepts reports whether the session has verdicts, and holds them back while it goes on fetching. When quick
// handlers keep up with the senders, each accept would otherwise cost a sync, which competes with the senders' syncs.
// Only the broker knows whether other messages could wait for an accept, so it grants the delay with each fetch
// (sharepartition.Partition.AcceptDelay). Any verdict that may not wait takes the others along.
func (s *Session) holdsAccepts() bool {
	r := s.r
	if r.now >= s.holdAcceptsUntil || len(s.verdicts) == 0 || len(s.verdicts) > heldVerdictsMax {
		return false
	}
	keepsUp := !s.ExpectsBacklog() && r.prefetchLimit() > 0 // the limit is 0 for slow handlers
	// A crash repeats the messages whose accepts were held, and these receivers must keep such repeats few.
	limitsRepeats := r.cfg.InFlightMax > 0 || r.cfg.IgnoreSuspects
	if !keepsUp || limitsRepeats || r.stopped() {
		return false
	}
	return !slices.ContainsFunc(s.verdicts, func(v Verdict) bool { return !v.mayWait })
}

// beginAcceptDelay starts the period in which accepts are held back. It runs when verdicts are sent, so the first
// accept after a quiet time is sent at once.
func (s *Session) beginAcceptDelay() {
	if s.r.now >= s.holdAcceptsUntil && s.acceptDelay > 0 {
		s.holdAcceptsUntil = s.r.now + s.acceptDelay
		s.r.emit(Event{Kind: EventWakeLater, Session: s, After: s.acceptDelay})
	}
}

// wakeForVerdict has the verdict on an outcome sent, unless the session batches it.
func (s *Session) wakeForVerdict(o *Outcome) {
	if o.Awaited || o.Urgent || o.Kind != share.Accept {
		s.lingerUntil = 0
	}
	if o.Awaited {
		s.send()
	} else if !s.lingers() && !s.holdsAccepts() {
		s.wake() // the handler moves on to the next message, whose verdict may share the request
	}
}
