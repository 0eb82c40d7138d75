package receive

import (
	"math"
	"slices"
)

// A receiver must keep its handlers busy, without locking messages that other receivers could handle sooner. There are
// two regimes:
//
//   - Quick handlers: share.Pace says how many messages to prefetch, and the sessions divide that number.
//   - Slow or unmeasured handlers, or Config.Credit: nothing is prefetched. The sessions take turns to fetch for the
//     idle handlers, or for the unused part of Credit or InFlightMax, the two bounds on unsettled messages.
//
// Three numbers follow from the counts of leases:
//
//	demand   of a member: how many messages the receiver could take at once, less those that await a handler
//	budget   of a session: how many it could fetch now
//	surplus  of a session: how many it has fetched that no handler will take soon
//
// For example, a receiver with three brokers has two slow handlers, both idle. The demand is 2, so each session sends a
// long poll for 2 messages. If all three return full, two messages run, and the demand is -4. The sessions release that
// surplus at a tick, which uses up no delivery. From then on, those that expect a backlog take turns.
//
// A session expects a backlog if its broker probably has more messages, as after a full fetch.

// backlogWaitMax is how long lower priorities wait for a broker's response about a higher priority.
const backlogWaitMax = second

// fetchPacing is the state by which a session decides when to fetch.
type fetchPacing struct {
	lastFetch      int // the number of the session's last fetch, from Receiver.fetchCount
	lastEmptyFetch int // the number of its last fetch that found nothing
	// backlogUntil is 0 unless the session expects a backlog. Lower priorities wait for that until this time.
	backlogUntil int64
	// pausedUntilTick is set when a partition has failed, or the client buffers too much.
	pausedUntilTick bool
	// pausedForBusyHandlers is set when a fetch has drained the broker: no fetch until a handler is left without a
	// message, or the next tick. Meanwhile new messages go to idle receivers, and a verdict has no poll to interrupt.
	pausedForBusyHandlers bool
	reclaimedInTick       bool // a session sends at most one reclaim in each tick
}

// ExpectsBacklog reports whether the broker probably has more messages.
func (s *Session) ExpectsBacklog() bool { return s.backlogUntil != 0 }

// Prefetched returns how many of the session's messages wait for a handler.
func (s *Session) Prefetched() int { return s.awaitingHandler }

func (s *Session) expectBacklog() { s.backlogUntil = s.r.now + backlogWaitMax }

// A session without partitions sends no fetch, so lower priorities would wait for it in vain.
func (s *Session) holdsUpLowerPriorities() bool { return s.Assigned() && s.r.now < s.backlogUntil }

func (s *Session) fetchingPaused() bool {
	return s.pausedUntilTick || s.pausedForBusyHandlers || s.r.handlersStalled
}

// reportBusy tells r.pace, which estimates the time per message, how many handlers are busy.
func (r *Receiver) reportBusy() { r.pace.Busy(r.now, r.cfg.Handlers-r.idleHandlers) }

// prefetchLimit returns how many messages of each session may wait for a handler. 0 selects the slow regime.
func (r *Receiver) prefetchLimit() int {
	if r.cfg.Credit > 0 || r.cfg.PacesKeys {
		return 0
	}
	ahead := r.pace.Ahead() / max(r.sessionCount, 1)
	if !r.cfg.OnVivarium { // Apache Kafka counts a delivery for each message that is given back
		return min(ahead, r.cfg.Concurrency)
	}
	return ahead
}

// credit returns how many more messages a receiver with Config.Credit may hand out now. Two limits apply: Credit for
// the unsettled messages, and the total of Grant for all messages since the receiver's start.
func (r *Receiver) credit() int {
	return int(max(min(int64(r.cfg.Credit-r.handedOut), r.granted-r.handedOutTotal), 0))
}

// atUnsettledLimit reports whether the loop of Messages must wait until a message is settled.
func (r *Receiver) atUnsettledLimit() bool {
	if r.cfg.Credit > 0 {
		return r.credit() == 0
	}
	// An explicit InFlightMax limits the fetches instead. Without one, the limit is twice Concurrency for each session.
	return r.cfg.InFlightMax == 0 && r.handedOut >= 2*r.cfg.Concurrency*max(r.sessionCount, 1)+r.extraUnsettled
}

// AllowUnsettled raises that limit by n, for messages whose handlers have returned before their verdicts are known.
func (r *Receiver) AllowUnsettled(n int) { r.extraUnsettled = n }

// Grant limits a receiver with Config.Credit to fetching and handing out total messages since its start.
func (r *Receiver) Grant(now, total int64) {
	r.advance(now)
	lowered := total < r.granted
	r.granted = total
	r.wakeHandlers()
	if lowered {
		r.wakeSessions() // they end their fetches
		return
	}
	if !r.cfg.StrictPriorities || len(r.members) == 1 {
		return
	}

	// Through awaitsResponse, the receiver hears from every priority before it spends the new grant on one.
	for s := range r.Sessions() {
		if s.pendingFetch == nil && s.member.awaitingHandler == 0 && len(s.assigned) > 0 {
			s.expectBacklog()
		}
	}
}

// demand returns the member's demand, which is negative for a surplus. Without Credit, the receiver can take one
// message for each idle handler, or the unused part of InFlightMax if that is set and larger.
func (m *member) demand() int {
	r := m.r
	if r.cfg.Credit > 0 {
		return r.credit() - m.awaitingHandler
	}
	return max(r.idleHandlers, r.cfg.InFlightMax-r.handedOut) - m.awaitingHandler
}

// inFlight returns how many of the session's messages count for Config.InFlightMax.
func (s *Session) inFlight() int { return len(s.leases) - s.backingOff }

// budget returns how many messages the session could fetch now:
//
//	InFlightMax   slow handlers                      quick handlers
//	not set       the demand                         the demand, plus the unused prefetch limit
//	set           its unused part, up to the demand  its unused part
func (s *Session) budget() int {
	if !s.mayFetch() {
		return 0
	}

	demand := s.member.demand()
	prefetchLimit := s.r.prefetchLimit()
	slowHandlers := prefetchLimit == 0
	inFlightMax := s.r.cfg.InFlightMax
	if inFlightMax == 0 {
		if slowHandlers {
			return demand
		}
		free := max(demand, 0) + prefetchLimit - s.awaitingHandler
		if s.tooSmallToFetch(free, prefetchLimit) {
			return 0
		}
		return free
	}

	free := inFlightMax - s.inFlight()
	if s.tooSmallToFetch(free, inFlightMax) {
		return 0
	}
	if slowHandlers {
		return min(free, demand)
	}
	return free
}

// tooSmallToFetch avoids small fetches: while the handlers still have messages, half the capacity must be free.
func (s *Session) tooSmallToFetch(free, capacity int) bool {
	return 2*free < capacity && s.member.awaitingHandler > 0
}

func (s *Session) mayFetch() bool {
	r := s.r
	cannotSend := !s.connected || s.pendingFetch != nil
	if cannotSend || s.fetchingPaused() || s.runsRetriesFirst() {
		return false
	}
	// A session without assigned partitions still fetches if it has to tell the broker to forget its former ones.
	if len(s.assigned)+len(s.partitionsAtBroker) == 0 || r.stopped() {
		return false
	}

	// A program with Grant and a negative WaitMax forwards its peer's request for a message that is there right now.
	// Its receiver fetches only during the check for an empty queue. A later fetch could take a message that nobody
	// wants.
	pollsForPeer := r.cfg.WaitMax < 0 && r.granted < math.MaxInt64
	return !pollsForPeer || s.emptyCheckPending()
}

// fetchSize returns how many messages the session is to fetch now: its budget, or 0 if another session has the turn. A
// turn lasts until the response, or for TickPeriod, and then goes to the session that has waited longest.
func (s *Session) fetchSize() int {
	budget := s.budget()
	if s.r.prefetchLimit() > 0 { // the sessions take no turns
		return budget
	}
	if s.pendingFetch == nil && len(s.assigned) > 0 && s.member.demand() <= 0 {
		s.expectBacklog() // without demand the session does not ask, so messages may pile up
	}
	if budget <= 0 || !s.ExpectsBacklog() {
		return budget
	}

	// The brokers that may have messages are asked one at a time, or the nearest would win every time.
	for _, other := range s.member.sessions {
		if other == s || !other.ExpectsBacklog() {
			continue
		}
		if otherHasTurn := other.pendingFetch != nil && !other.longPolling(); otherHasTurn {
			return 0
		}
		otherWaitedLonger := other.lastFetch < s.lastFetch
		if otherWaitedLonger && other.budget() > 0 {
			other.wake()
			return 0
		}
	}
	return budget
}

// longPolling reports whether the session's fetch has brought nothing for a while.
func (s *Session) longPolling() bool {
	return s.pendingFetch != nil && s.r.now-s.pendingFetch.sentAt >= TickPeriod
}

// paceAfterFetch decides when the next fetch is sent. hadBacklog says that the broker was expected to have messages, so
// that the fetch's duration is a plain round trip.
//
//   - If the broker is drained, a session of the lowest priority pauses until a handler is left without work.
//   - If the receiver fetches nothing ahead, as with slow handlers, the member's other sessions get their turn.
//   - Otherwise, after a full fetch, the session may wait up to a round trip, to send all verdicts with one fetch.
func (s *Session) paceAfterFetch(req *Request, newLeases int, hadBacklog bool) {
	r := s.r
	drained := !s.ExpectsBacklog()
	s.pausedForBusyHandlers = s.Priority == 0 && drained && newLeases > 0
	if len(r.members) > 1 && drained { // handlers no longer need to wait for this priority
		r.wakeHandlers()
	}

	r.pace.Update(r.now)
	if r.prefetchLimit() == 0 {
		s.passTurn()
	} else if hadBacklog && newLeases >= req.Records {
		s.linger(r.now - req.sentAt)
	}
}

// resumeForIdleHandlers is called when one of the session's messages is handed out, and ends the pause after a fetch if
// another handler has no message. The pause lasts until then so that the handler can start before the next fetch is
// sent. If the handler returns at once, that fetch carries its verdict, which would otherwise interrupt it.
//
// The last fetched message wakes all sessions, since their budgets may have been too small while messages waited.
func (s *Session) resumeForIdleHandlers() {
	waiting := len(s.member.ready)
	if s.r.idleHandlers <= waiting {
		return
	}
	ranDry := waiting == 0
	if s.pausedForBusyHandlers || (ranDry && s.pendingFetch == nil) {
		s.pausedForBusyHandlers = false
		s.wake()
	}
	if ranDry {
		s.passTurn()
	}
}

// passTurn wakes the sessions that may have waited for this one's response.
func (s *Session) passTurn() {
	for _, other := range s.member.sessions {
		if other != s && other.pendingFetch == nil {
			other.wake()
		}
	}
}

// expectsMessages reports whether messages are likely to arrive: a broker has yet to respond, or its last fetch was
// full.
func (m *member) expectsMessages() bool {
	if m.retries != nil && m.retries.expectsMessages() {
		return true
	}
	if len(m.sessions) == 0 {
		return m.r.now-m.started < backlogWaitMax
	}
	return slices.ContainsFunc(m.sessions, (*Session).holdsUpLowerPriorities)
}

// awaitsResponse reports whether a receiver with slow handlers is about to learn if this priority has messages. It
// chooses among the priorities only when it has learned this for all of them, so that each priority gets its turns.
func (m *member) awaitsResponse() bool {
	limit := m.r.cfg.InFlightMax
	return m.r.prefetchLimit() == 0 && slices.ContainsFunc(m.sessions, func(s *Session) bool {
		mayFetch := limit == 0 || s.inFlight() < limit
		return mayFetch && s.holdsUpLowerPriorities()
	})
}

// releaseSurplus releases the newest messages that no handler will take soon, once they have waited for a whole tick.
func (s *Session) releaseSurplus() {
	surplus := s.surplus()
	for _, l := range slices.Backward(s.member.ready) {
		if surplus <= 0 {
			return
		}
		hasWaited := s.r.tickCount-l.fetchedAtTick > 1 || s.r.stopped()
		if l.session == s && l.state == fetched && hasWaited {
			l.giveBack()
			surplus--
		}
	}
}

// surplus returns how many fetched messages the session should give back. A negative number means none.
func (s *Session) surplus() int {
	r := s.r
	switch prefetchLimit := r.prefetchLimit(); {
	case r.stopped():
		return s.awaitingHandler
	case !r.cfg.OnVivarium: // Apache Kafka would count each release as a delivery
		return 0
	case prefetchLimit == 0: // slow handlers
		return -s.member.demand()
	case r.cfg.InFlightMax == 0: // quick handlers keep one message for each idle handler, and twice the limit
		return s.awaitingHandler - 2*prefetchLimit - r.idleHandlers
	}
	return 0 // quick handlers keep all that InFlightMax has let them fetch
}
