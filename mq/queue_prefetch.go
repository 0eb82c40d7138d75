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
//     the idle handlers, or for the unused part of Credit or InFlightMax, the two bounds on unsettled messages.
//
// A fetched message first counts as awaitingHandler, and then as handedOut until it is settled. Three numbers follow
// from those counts:
//
//	demand   of a member: how many messages the receiver could take at once, less those that await a handler
//	budget   of a session: how many it could fetch now
//	surplus  of a session: how many it has fetched that no handler will take soon
//
// For example, a receiver with three brokers has two slow handlers, both idle. The demand is 2, so each session sends a
// long poll for 2 messages. If all three return full, two messages run, and the demand is -4. The sessions release that
// surplus at a tick (every sessionTick), which uses up no delivery.
//
// To avoid such waste, sessions that expect a backlog (messages ready at their brokers) take turns (fetchSizeLocked).

// fetchedWaitMax bounds how long a fetched message waits for a handler. The message is then released, and
// receiver.handlersStalled stops all fetches until a handler is free.
const fetchedWaitMax = 20 * time.Second

// turnWait is the maximum wait of a fetch from Apache Kafka while other sessions wait for their turns.
const turnWait = 10 * time.Millisecond

// fetchPacing is the state by which a session decides when to fetch.
type fetchPacing struct {
	lastFetch         int       // the number of the session's last fetch, from receiver.fetchCount
	lastEmptyFetch    int       // the number of its last fetch that found nothing
	backlogExpectedAt time.Time // since when the broker is expected to have messages; zero if it is not
	pausedUntilTick   bool      // a partition has failed, or the client buffers too much: no fetch until the next tick
	// pausedForBusyHandlers is set when the broker is drained and every handler is busy: no fetch until one is idle, or
	// the next tick. Meanwhile new messages go to idle receivers, and an acknowledgement has no poll to interrupt.
	pausedForBusyHandlers bool
}

func (s *shareSession) fetchingPausedLocked() bool {
	return s.pausedUntilTick || s.pausedForBusyHandlers || s.r.handlersStalled
}

func (p *fetchPacing) expectsBacklog() bool { return !p.backlogExpectedAt.IsZero() }

// reportBusyLocked tells r.pace, which estimates the time per message, how many handlers are busy.
func (r *receiver) reportBusyLocked() {
	r.pace.Busy(time.Since(r.started).Microseconds(), r.pace.Handlers-r.idleHandlers)
}

func (r *receiver) updatePaceLocked() { r.pace.Update(time.Since(r.started).Microseconds()) }

// prefetchLimitLocked returns how many messages of each session may wait for a handler. 0 selects the slow regime.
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

// creditLocked returns how many more messages a receiver with QueueConfig.Credit may hand out now. Two limits apply:
// Credit for the unsettled messages, and the total of Queue.Grant for all messages since the receiver's start.
func (r *receiver) creditLocked() int {
	return int(max(min(int64(r.q.cfg.Credit-r.handedOut), r.q.grantedTotal.Load()-r.handedOutTotal), 0))
}

// demandLocked returns the demand, which is negative for a surplus. Without Credit, the receiver can take one message
// for each idle handler, or the unused part of InFlightMax if that is set and larger.
func (m *shareMember) demandLocked() int {
	if m.r.q.cfg.Credit > 0 {
		return m.r.creditLocked() - m.awaitingHandler
	}
	return max(m.r.idleHandlers, m.r.q.cfg.InFlightMax-m.r.handedOut) - m.awaitingHandler
}

// inFlightLocked returns how many of the session's messages count for QueueConfig.InFlightMax. Each fetched message
// has a lease, but those that wait for a retry do not count.
func (s *shareSession) inFlightLocked() int { return len(s.leases) - s.backingOff }

// budgetLocked returns how many messages the session could fetch now:
//
//	InFlightMax   slow handlers                      quick handlers
//	not set       the demand                         the demand, plus the unused prefetch limit
//	set           its unused part, up to the demand  its unused part
func (s *shareSession) budgetLocked() int {
	r := s.r
	if !s.mayFetchLocked() {
		return 0
	}

	demand := s.member.demandLocked()
	prefetchLimit := r.prefetchLimitLocked()
	slowHandlers := prefetchLimit == 0
	inFlightMax := r.q.cfg.InFlightMax
	if inFlightMax == 0 {
		if slowHandlers {
			return demand
		}
		free := max(demand, 0) + prefetchLimit - s.awaitingHandler
		if s.tooSmallToFetchLocked(free, prefetchLimit) {
			return 0
		}
		return free
	}

	free := inFlightMax - s.inFlightLocked()
	if s.tooSmallToFetchLocked(free, inFlightMax) {
		return 0
	}
	if slowHandlers {
		return min(free, demand)
	}
	return free
}

// tooSmallToFetchLocked avoids small fetches: while the handlers still have messages, half the capacity must be free.
func (s *shareSession) tooSmallToFetchLocked(free, capacity int) bool {
	return 2*free < capacity && s.member.awaitingHandler > 0
}

func (s *shareSession) mayFetchLocked() bool {
	cannotSend := s.conn == nil || s.pendingFetch != nil
	// Fetched retries that await a handler run first, or newer messages would take their turn.
	if cannotSend || s.fetchingPausedLocked() || s.runsRetriesFirstLocked() {
		return false
	}
	// A session without assigned partitions still fetches if it has to tell the broker to forget its former ones.
	if len(s.assigned)+len(s.partitionsAtBroker) == 0 || s.r.stopped() {
		return false
	}

	// A program with Grant and a negative WaitMax forwards its peer's question "is there a message right now?". Its
	// receiver fetches only while it asks all brokers whether the queue is empty (the empty check). A fetch that
	// outlasted the check could take a message that nobody wants.
	usesGrant := s.r.q.grantedTotal.Load() < math.MaxInt64 // the value until Grant is called
	pollsForPeer := s.r.q.cfg.WaitMax < 0 && usesGrant
	return !pollsForPeer || s.emptyCheckPendingLocked()
}

// fetchSizeLocked returns how many messages the session is to fetch now: its budget, or 0 if another session has the
// turn. A turn lasts until the response, or for one sessionTick, and then goes to the session that has waited longest.
func (s *shareSession) fetchSizeLocked() int {
	budget := s.budgetLocked()
	if s.r.prefetchLimitLocked() > 0 { // the sessions take no turns
		return budget
	}
	if s.pendingFetch == nil && len(s.assigned) > 0 && s.member.demandLocked() <= 0 {
		s.backlogExpectedAt = time.Now() // without demand the session does not ask, so messages may pile up
	}
	if budget <= 0 || !s.expectsBacklog() {
		return budget
	}

	// The brokers that may have messages are asked one at a time, or the nearest would win every time.
	for _, other := range s.member.sessions {
		if other == s || !other.expectsBacklog() {
			continue
		}
		otherHasTurn := other.pendingFetch != nil && s.r.q.c.running().Since(other.pendingFetch.sentAt) < sessionTick
		if otherHasTurn {
			return 0
		}
		otherWaitedLonger := other.lastFetch < s.lastFetch
		if otherWaitedLonger && other.budgetLocked() > 0 {
			wake.Up(other.wake)
			return 0
		}
	}
	return budget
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
		limit := m.r.q.cfg.InFlightMax
		mayFetch := limit == 0 || s.inFlightLocked() < limit
		if mayFetch && time.Since(s.backlogExpectedAt) < backlogWaitMax { // never true if no backlog is expected
			return true
		}
	}
	return false
}

// unwantedFetchLocked reports whether the fetch in flight should be ended, so that idle receivers get the next
// message, the check for an empty queue can begin, or a last try can be fetched.
func (s *shareSession) unwantedFetchLocked() bool {
	// The fetch stays if it is being ended already, goes to Apache Kafka, or does not wait anyway.
	if s.pendingFetch.interrupted || !s.r.onVivarium || s.fetchesLastTry {
		return false
	}
	predatesEmptyCheck := s.lastFetch < s.r.emptyCheck.firstFetch // the check counts only fetches sent after it began
	if s.r.stopped() || s.lastTryDueLocked() || predatesEmptyCheck {
		return true
	}
	return s.r.prefetchLimitLocked() == 0 && s.member.demandLocked() <= 0
}

// releaseSurplusLocked runs at each tick. It releases the newest messages that no handler will take soon, once they
// have waited for a whole tick.
func (s *shareSession) releaseSurplusLocked() {
	surplus := s.surplusLocked()
	for _, l := range slices.Backward(s.member.ready) {
		if l.session != s || l.state != leaseFetched {
			continue
		}
		if surplus > 0 && (l.waitedAtLastTick || s.r.stopped()) {
			l.giveBackLocked()
			surplus--
		}
		l.waitedAtLastTick = true
	}
}

// surplusLocked returns how many fetched messages the session should give back. A negative number means none.
func (s *shareSession) surplusLocked() int {
	r := s.r
	switch prefetchLimit := r.prefetchLimitLocked(); {
	case r.stopped():
		return s.awaitingHandler
	case !r.onVivarium: // Apache Kafka would count each release as a delivery
		return 0
	case prefetchLimit == 0: // slow handlers
		return -s.member.demandLocked()
	case r.q.cfg.InFlightMax == 0: // quick handlers keep one message for each idle handler, and twice the limit
		return s.awaitingHandler - 2*prefetchLimit - r.idleHandlers
	}
	return 0 // quick handlers keep all that InFlightMax has let them fetch
}

// atUnsettledLimitLocked reports whether the iterator Queue.Messages must wait until a message is settled.
func (r *receiver) atUnsettledLimitLocked() bool {
	if r.q.cfg.Credit > 0 {
		return r.creditLocked() == 0
	}
	// An explicit InFlightMax limits the fetches instead. Without one, the limit is twice Concurrency for each session.
	return r.q.cfg.InFlightMax == 0 && r.handedOut >= 2*r.q.cfg.Concurrency*max(r.sessionCount, 1)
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
			r.assumeBacklogsLocked()
		}
		r.mu.Unlock()
	}
	return nil
}

// assumeBacklogsLocked makes the idle sessions expect a backlog. Through awaitsResponseLocked, the receiver then hears
// from every priority before it spends a new grant on one.
func (r *receiver) assumeBacklogsLocked() {
	for _, m := range r.members {
		for _, s := range m.sessions {
			if s.pendingFetch == nil && m.awaitingHandler == 0 && len(s.assigned) > 0 {
				s.backlogExpectedAt = time.Now()
			}
		}
	}
}
