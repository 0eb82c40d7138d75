package mq

import (
	"errors"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// This file decides how many messages a receiver fetches, and when. The receiver must keep its handlers busy without
// locking messages that other receivers could handle sooner. It has one member for each priority, and each member has
// one session for each broker. receiver.mu guards them all. There are two regimes:
//
//   - Quick handlers: share.Pace says how many messages to prefetch, and the sessions divide that number.
//   - Slow or unmeasured handlers, or QueueConfig.Credit: nothing is prefetched. The sessions take turns to fetch for
//     the idle handlers, or for the unused Credit or InFlightMax.
//
// A session "expects" messages if its broker probably has some, as after a full fetch. Otherwise its fetch is a long
// poll. An idle receiver has a long poll at every broker, so it can get more messages than it has handlers. It releases
// the surplus, which uses up no delivery.

// fetchedWaitMax bounds how long a message waits for a handler within an explicit QueueConfig.InFlightMax.
const fetchedWaitMax = 20 * time.Second

// turnWait is how long Apache Kafka holds a fetch while other sessions wait for their turns.
const turnWait = 10 * time.Millisecond

// reportBusyLocked tells r.pace, which estimates the time per message, how many handlers are busy.
func (r *receiver) reportBusyLocked() {
	r.pace.Busy(time.Since(r.started).Microseconds(), r.pace.Handlers-r.idleHandlers)
}

func (r *receiver) updatePaceLocked() { r.pace.Update(time.Since(r.started).Microseconds()) }

// prefetchLimitLocked returns how many messages of each session may wait for a handler. 0 means that the handlers are
// slow.
func (r *receiver) prefetchLimitLocked() int {
	if r.q.cfg.Credit > 0 {
		return 0
	}
	ahead := r.pace.Ahead() / max(r.sessionCount, 1)
	if !r.onVivarium { // Apache Kafka counts a delivery for each message that is given back
		return min(ahead, r.q.cfg.Concurrency)
	}
	return ahead
}

// Grant limits each receiver of this Queue to fetching and handing out total messages, counted from the receiver's
// start. It is for a program that forwards messages, and learns only over time how many its peer accepts. The last call
// applies, also to later receivers. Messages fetched beyond a lowered total are released within 200 ms, without using
// up a delivery.
//
// Grant does not block. It fails only if QueueConfig.Credit is not set; that limit still applies.
func (q *Queue) Grant(total int64) error {
	if q.cfg.Credit == 0 {
		return errors.New("mq: Grant needs QueueConfig.Credit")
	}
	total = max(total, 0)
	lowered := q.grantedTotal.Swap(total) > total

	q.mu.Lock()
	receivers := q.mu.receivers
	q.mu.Unlock()
	for _, r := range receivers {
		r.mu.Lock()
		r.wakeHandlers.Broadcast()
		if lowered {
			r.routeLocked() // wakes the sessions, which end their fetches
		} else if q.cfg.StrictPriorities && len(r.members) > 1 {
			r.expectMessagesLocked()
		}
		r.mu.Unlock()
	}
	return nil
}

// expectMessagesLocked makes the idle sessions expect messages, so that the receiver hears from every priority before
// it chooses one.
func (r *receiver) expectMessagesLocked() {
	for _, m := range r.members {
		for _, s := range m.sessions {
			if s.pendingFetch == nil && m.awaitingHandler == 0 && len(s.assigned) > 0 {
				s.backlogExpectedAt = time.Now()
			}
		}
	}
}

// creditLocked returns how many more messages a receiver with QueueConfig.Credit may hand out now.
func (r *receiver) creditLocked() int {
	return int(max(min(int64(r.q.cfg.Credit-r.handedOut), r.q.grantedTotal.Load()-r.handedOutTotal), 0))
}

// atUnsettledLimitLocked reports whether the loop of Messages must wait until one of the messages that it was given is
// settled.
func (r *receiver) atUnsettledLimitLocked() bool {
	if r.q.cfg.Credit > 0 {
		return r.creditLocked() == 0
	}
	return r.q.cfg.InFlightMax == 0 && r.handedOut >= 2*r.q.cfg.Concurrency*max(r.sessionCount, 1)
}

// demandLocked returns how many more messages a receiver with slow handlers takes. It is negative for a surplus.
func (m *shareMember) demandLocked() int {
	if m.r.q.cfg.Credit > 0 {
		return m.r.creditLocked() - m.awaitingHandler
	}
	return max(m.r.idleHandlers, m.r.q.cfg.InFlightMax-m.r.handedOut) - m.awaitingHandler
}

// inFlightLocked returns how many of the session's messages count for QueueConfig.InFlightMax.
func (s *shareSession) inFlightLocked() int { return len(s.leases) - s.backingOff }

// budgetLocked returns how many messages the session could fetch now. To avoid small fetches it returns 0 until half of
// the session's capacity is free, unless the handlers have run out of messages.
func (s *shareSession) budgetLocked() int {
	r := s.r
	if r.isolation.active {
		return btoi(s.mayFetchSuspectLocked())
	}
	suspended := s.pausedUntilTick || s.pausedForBusyHandlers || r.handlersStalled
	cannotSend := s.conn == nil || s.pendingFetch != nil
	nothingToFetch := len(s.assigned)+len(s.partitionsAtBroker) == 0
	blocked := cannotSend || suspended || s.runsRetriesFirstLocked()
	if blocked || nothingToFetch || r.stopped() {
		return 0
	}

	usesGrant := r.q.grantedTotal.Load() < math.MaxInt64
	if r.q.cfg.WaitMax < 0 && usesGrant && !s.emptyCheckPendingLocked() {
		return 0 // a fetch that outlasted the check for an empty queue (queue_poll.go) could take a message that nobody wants
	}
	prefetchLimit := r.prefetchLimitLocked()
	inFlightMax := r.q.cfg.InFlightMax
	budget := inFlightMax - s.inFlightLocked()
	capacity := inFlightMax
	switch {
	case inFlightMax == 0 && prefetchLimit == 0:
		return s.member.demandLocked()
	case inFlightMax == 0:
		budget = max(s.member.demandLocked(), 0) + prefetchLimit - s.awaitingHandler
		capacity = prefetchLimit
	}
	switch {
	case 2*budget < capacity && s.member.awaitingHandler > 0:
		return 0
	case prefetchLimit == 0:
		return min(budget, s.member.demandLocked())
	}
	return budget
}

// fetchSizeLocked returns how many messages the session is to fetch now: its budget, or 0 if another session goes
// first.
func (s *shareSession) fetchSizeLocked() int {
	budget := s.budgetLocked()
	if s.r.prefetchLimitLocked() > 0 || s.r.isolation.active {
		return budget
	}
	if s.pendingFetch == nil && len(s.assigned) > 0 && s.member.demandLocked() <= 0 {
		s.backlogExpectedAt = time.Now() // messages may arrive while the session does not ask
	}
	if budget <= 0 || s.backlogExpectedAt.IsZero() {
		return budget
	}

	// The brokers that may have messages are asked one at a time, or the nearest would win every time.
	for _, other := range s.member.sessions {
		switch {
		case other == s || other.backlogExpectedAt.IsZero():
		case other.pendingFetch != nil && s.r.q.c.running().Since(other.pendingFetch.sentAt) < sessionTick:
			return 0
		case other.lastFetch < s.lastFetch && other.budgetLocked() > 0:
			wake.Up(other.wake)
			return 0
		}
	}
	return budget
}

// lingerLocked runs after a full fetch. If the handlers are quicker than that fetch was, the session sends nothing
// until they have finished its messages, and then one fetch with all verdicts. The broker saves each request's verdicts
// before it responds to the next, so an earlier request for a few of them would cost the fetch a second sync.
//
// The wait lasts no longer than the fetch did, which is how long a verdict would have waited behind that request.
func (s *shareSession) lingerLocked(took time.Duration) {
	wait := s.r.pace.Gather(took.Microseconds())
	neverLingers := s.r.q.cfg.InFlightMax > 0 || !s.r.onVivarium || s.r.isolation.active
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
	if !s.delaysAccepts || len(s.verdicts) == 0 || len(s.verdicts) > heldVerdictsMax {
		return false
	}
	r := s.r
	keepsUp := s.backlogExpectedAt.IsZero() && r.prefetchLimitLocked() > 0
	limitsRepeats := r.q.cfg.InFlightMax > 0 || r.q.cfg.IgnoreSuspects || r.isolation.active
	if !keepsUp || limitsRepeats || r.stopped() {
		return false
	}
	return !slices.ContainsFunc(s.verdicts, func(v verdict) bool { return !v.mayWait })
}

// delayAcceptsLocked runs when verdicts are sent. The delay counts from then, so a lone message is accepted at once.
func (s *shareSession) delayAcceptsLocked() {
	if s.delaysAccepts || s.acceptDelay == 0 {
		return
	}
	s.delaysAccepts = true
	time.AfterFunc(s.acceptDelay, func() {
		s.r.mu.Lock()
		defer s.r.mu.Unlock()
		s.delaysAccepts = false
		wake.Up(s.wake)
	})
}

// passTurnLocked wakes the sessions that may have waited for this one's response.
func (s *shareSession) passTurnLocked() {
	for _, other := range s.member.sessions {
		if other != s && other.pendingFetch == nil {
			wake.Up(other.wake)
		}
	}
}

// awaitsResponseLocked reports whether a receiver with slow handlers is about to learn if this priority has messages.
// It chooses among the priorities only when it has learned this for all of them, so that each priority gets its turns.
func (m *shareMember) awaitsResponseLocked() bool {
	if m.r.prefetchLimitLocked() > 0 {
		return false
	}
	for _, s := range m.sessions {
		if limit := m.r.q.cfg.InFlightMax; time.Since(s.backlogExpectedAt) < backlogWaitMax && (limit == 0 || s.inFlightLocked() < limit) {
			return true
		}
	}
	return false
}

// unwantedFetchLocked reports whether the fetch in flight should be ended, so that idle receivers get the next message
// or the check for an empty queue can begin.
func (s *shareSession) unwantedFetchLocked() bool {
	if s.pendingFetch.interrupted || !s.r.onVivarium || s.r.isolation.fetcher == s {
		return false
	}
	predatesPoll := s.lastFetch < s.r.emptyCheck.firstFetch
	if s.r.stopped() || s.r.isolation.active || predatesPoll {
		return true
	}
	return s.r.prefetchLimitLocked() == 0 && s.member.demandLocked() <= 0
}

// releaseSurplusLocked runs at each tick. It releases the newest messages that no handler will take soon, once they
// have waited for a whole tick.
func (s *shareSession) releaseSurplusLocked() {
	r, surplus := s.r, 0
	switch ahead := r.prefetchLimitLocked(); {
	case r.stopped():
		surplus = s.awaitingHandler
	case !r.onVivarium: // Apache Kafka would count each release as a delivery
	case ahead == 0:
		surplus = -s.member.demandLocked()
	case r.q.cfg.InFlightMax == 0:
		surplus = s.awaitingHandler - 2*ahead - r.idleHandlers
	}

	for _, l := range slices.Backward(s.member.ready) {
		if l.session != s || l.state != leaseFetched {
			continue
		}
		if surplus > 0 && (l.waitedAtLastTick || r.stopped()) {
			l.releaseLocked(true)
			surplus--
		}
		l.waitedAtLastTick = true
	}
}
