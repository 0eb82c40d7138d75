package mq

import (
	"errors"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// A receiver must keep its handlers busy without locking messages that other receivers could handle sooner. It fetches
// in one of two ways. While its handlers are quick, share.Pace says how many messages to prefetch, and the sessions
// divide that number. While the handlers are slow or not yet measured, the sessions take turns to fetch for idle
// handlers only. A receiver with QueueConfig.Credit always fetches in the second way.
//
// An idle receiver has a fetch waiting at every broker, so it can get more messages than it has handlers. It releases
// the surplus, which uses up no delivery.

// fetchedWaitMax bounds how long a message waits for a handler within an explicit QueueConfig.InFlightMax.
const fetchedWaitMax = 20 * time.Second

// turnWait is how long Apache Kafka holds a fetch while other sessions wait for their turns.
const turnWait = 10 * time.Millisecond

// paceLocked tells the pace how many handlers are busy.
func (r *receiver) paceLocked() {
	r.pace.Busy(time.Since(r.started).Microseconds(), r.pace.Handlers-r.idle)
}

func (r *receiver) updatePaceLocked() { r.pace.Update(time.Since(r.started).Microseconds()) }

// aheadLocked returns how many messages of each session may wait for a handler. 0 means that the handlers are slow.
func (r *receiver) aheadLocked() int {
	if r.q.cfg.Credit > 0 {
		return 0
	}
	ahead := r.pace.Ahead() / max(r.sessions, 1)
	if !r.vivarium { // Apache Kafka counts a delivery for each message that is given back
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
	lowered := q.granted.Swap(total) > total

	q.mu.Lock()
	receivers := q.mu.receivers
	q.mu.Unlock()
	for _, r := range receivers {
		r.mu.Lock()
		r.changed.Broadcast()
		if lowered {
			r.routeLocked() // wakes the sessions, which end their fetches
		} else if q.cfg.StrictPriorities && len(r.members) > 1 {
			r.expectLocked()
		}
		r.mu.Unlock()
	}
	return nil
}

// expectLocked makes the receiver ask every level that has no fetch in flight before it chooses among them.
func (r *receiver) expectLocked() {
	for _, m := range r.members {
		for _, s := range m.sessions {
			if s.fetch == nil && m.fetched == 0 && len(s.wanted) > 0 {
				s.expecting = time.Now()
			}
		}
	}
}

// creditLocked returns how many more messages a receiver with QueueConfig.Credit may hand out now.
func (r *receiver) creditLocked() int {
	return int(max(min(int64(r.q.cfg.Credit-r.handed), r.q.granted.Load()-r.handedEver), 0))
}

// fullLocked reports whether the loop of Messages must wait until one of the messages that it was given is settled.
func (r *receiver) fullLocked() bool {
	if r.q.cfg.Credit > 0 {
		return r.creditLocked() == 0
	}
	return r.q.cfg.InFlightMax == 0 && r.handed >= 2*r.q.cfg.Concurrency*max(r.sessions, 1)
}

// spaceLocked returns how many more messages a receiver with slow handlers takes. It is negative for a surplus.
func (m *shareMember) spaceLocked() int {
	if m.r.q.cfg.Credit > 0 {
		return m.r.creditLocked() - m.fetched
	}
	return max(m.r.idle, m.r.q.cfg.InFlightMax-m.r.handed) - m.fetched
}

// inFlightLocked returns how many of the session's messages count for QueueConfig.InFlightMax.
func (s *shareSession) inFlightLocked() int { return len(s.held) - s.backingOff }

// budgetLocked returns how many messages the session could fetch now. It waits until half of its space is free, unless
// the handlers have run out of messages.
func (s *shareSession) budgetLocked() int {
	r := s.r
	if r.alone.on {
		return btoi(s.asksAloneLocked())
	}
	suspended := s.paused || s.lazy || r.stalled
	cannotSend := s.conn == nil || s.fetch != nil
	nothingToFetch := len(s.wanted)+len(s.known) == 0
	blocked := cannotSend || suspended
	if blocked || nothingToFetch || r.stopped() {
		return 0
	}

	if r.q.cfg.WaitMax < 0 && r.q.granted.Load() < math.MaxInt64 && !s.polledLocked() {
		return 0 // a fetch that outlasted the poll could take a message that nobody wants
	}
	ahead, limit := r.aheadLocked(), r.q.cfg.InFlightMax
	budget, full := limit-s.inFlightLocked(), limit
	switch {
	case limit == 0 && ahead == 0:
		return s.m.spaceLocked()
	case limit == 0:
		budget, full = max(s.m.spaceLocked(), 0)+ahead-s.fetched, ahead
	}
	switch {
	case 2*budget < full && s.m.fetched > 0:
		return 0
	case ahead == 0:
		return min(budget, s.m.spaceLocked())
	}
	return budget
}

// planLocked returns how many messages the session is to fetch now, which may be none.
func (s *shareSession) planLocked() int {
	budget := s.budgetLocked()
	if s.r.aheadLocked() > 0 || s.r.alone.on {
		return budget
	}
	if s.fetch == nil && len(s.wanted) > 0 && s.m.spaceLocked() <= 0 {
		s.expecting = time.Now() // messages may arrive while the session does not ask
	}
	if budget <= 0 || s.expecting.IsZero() {
		return budget
	}

	// The brokers that may have messages are asked one at a time, or the nearest would win every time.
	for _, other := range s.m.sessions {
		switch {
		case other == s || other.expecting.IsZero():
		case other.fetch != nil && time.Since(other.fetch.sent) < sessionTick:
			return 0
		case other.turn < s.turn && other.budgetLocked() > 0:
			wake.Up(other.wake)
			return 0
		}
	}
	return budget
}

// gatherLocked runs after a full fetch. If the handlers are quicker than that fetch was, the session sends nothing
// until they have finished its messages, and then one fetch with all verdicts. The broker saves each request's verdicts
// before it responds to the next, so an earlier request for a few of them would cost the fetch a second sync.
//
// The wait lasts no longer than the fetch did, which is how long a verdict would have waited behind that request.
func (s *shareSession) gatherLocked(took time.Duration) {
	wait := s.r.pace.Gather(took.Microseconds())
	neverGathers := s.r.q.cfg.InFlightMax > 0 || !s.r.vivarium || s.r.alone.on
	if wait == 0 || neverGathers || awaited(s.verdicts) {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(time.Duration(wait)*time.Microsecond, func() {
		s.r.mu.Lock()
		defer s.r.mu.Unlock()
		if s.gathering == timer {
			s.gathering = nil
			wake.Up(s.wake)
		}
	})
	s.gathering = timer
}

// endGatheringLocked lets the session send again.
func (s *shareSession) endGatheringLocked() {
	if s.gathering != nil {
		s.gathering.Stop()
		s.gathering = nil
	}
}

// passTurnLocked wakes the sessions that may have waited for this one's response.
func (s *shareSession) passTurnLocked() {
	for _, other := range s.m.sessions {
		if other != s && other.fetch == nil {
			wake.Up(other.wake)
		}
	}
}

// askedLocked reports whether a receiver with slow handlers is about to learn if this priority has messages. It chooses
// among the priorities only when it has learned this for all of them, so that each priority gets its turns.
func (m *shareMember) askedLocked() bool {
	if m.r.aheadLocked() > 0 {
		return false
	}
	for _, s := range m.sessions {
		if limit := m.r.q.cfg.InFlightMax; time.Since(s.expecting) < expectMax && (limit == 0 || s.inFlightLocked() < limit) {
			return true
		}
	}
	return false
}

// unwantedFetchLocked reports whether the fetch in flight should be ended, so that idle receivers get the next message
// or a poll can begin.
func (s *shareSession) unwantedFetchLocked() bool {
	if s.fetch.cut || !s.r.vivarium || s.r.alone.asked == s {
		return false
	}
	predatesPoll := s.turn < s.r.poll.from
	if s.r.stopped() || s.r.alone.on || predatesPoll {
		return true
	}
	return s.r.aheadLocked() == 0 && s.m.spaceLocked() <= 0
}

// giveBackLocked runs at each tick. It releases the newest messages that no handler will take soon, once they have
// waited for a whole tick.
func (s *shareSession) giveBackLocked() {
	r, surplus := s.r, 0
	switch ahead := r.aheadLocked(); {
	case r.stopped():
		surplus = s.fetched
	case !r.vivarium:
	case ahead == 0:
		surplus = -s.m.spaceLocked()
	case r.q.cfg.InFlightMax == 0:
		surplus = s.fetched - 2*ahead - r.idle
	}

	for _, l := range slices.Backward(s.m.ready) {
		if l.s != s || l.state != leaseFetched {
			continue
		}
		if surplus > 0 && (l.waited || r.stopped()) {
			l.releaseLocked(true)
			surplus--
		}
		l.waited = true
	}
}

// ErrNoMessage is what Queue.Messages yields when QueueConfig.WaitMax has passed and the brokers have no message to
// hand out. Messages may still be locked, delayed or waiting for a retry. The loop may continue.
var ErrNoMessage = errors.New("mq: the queue has no message ready")

// poll is how a loop with QueueConfig.WaitMax learns that the queue is empty. Every session must get an empty response
// to a fetch that it sent after the wait. An earlier fetch could miss a message that was sent during the wait.
type poll struct {
	timer *time.Timer // runs during the wait
	from  int         // the number of the first fetch that counts; 0 until the wait is over
}

// emptyLocked starts or continues the poll of a loop that finds no message, and reports whether the poll has ended.
func (r *receiver) emptyLocked() bool {
	switch wait := r.q.cfg.WaitMax; {
	case wait == 0:
	case r.poll.from > 0 && r.alone.on: // a suspect comes only when the loop has settled what it has
		return r.handed > 0
	case r.poll.from > 0:
		return !slices.ContainsFunc(r.members, func(m *shareMember) bool { return !m.emptyLocked() })
	case wait < 0:
		r.beginPollLocked()
	case r.poll.timer == nil:
		var timer *time.Timer
		timer = time.AfterFunc(wait, func() {
			r.mu.Lock()
			defer r.mu.Unlock()
			if r.poll.timer == timer {
				r.beginPollLocked()
			}
		})
		r.poll.timer = timer
	}
	return false
}

func (r *receiver) beginPollLocked() {
	r.poll.from = r.fetches + 1
	r.routeLocked() // wakes the sessions
}

func (r *receiver) endPollLocked() {
	if r.poll.timer != nil {
		r.poll.timer.Stop()
	}
	r.poll = poll{}
}

// emptyLocked reports whether the leaders of all partitions of the member have responded to the poll without a message.
func (m *shareMember) emptyLocked() bool {
	for _, s := range m.sessions {
		if len(s.wanted) > 0 && s.polledLocked() {
			return false
		}
	}
	fullyRouted := len(m.assigned) > 0 && m.unrouted == nil
	return m.refused || (len(m.ready) == 0 && fullyRouted)
}

// polledLocked reports whether a poll waits for this session.
func (s *shareSession) polledLocked() bool { return s.emptyIn < s.r.poll.from }

// isolation is a receiver's state while it runs suspects: messages that may have ended a process (share/suspects.go).
// When a broker reports one, the receiver gives back what it has fetched and waits for its handlers. Then it asks for
// one suspect at a time, each after the verdict on the last is saved, until no broker has any.
//
// Only one receiver of a Client does so at a time. The others pause, or their crashes would count against the suspect.
// But they soon go on with their other messages, because a suspect's handler may wait for them.
type isolation struct {
	on    bool
	since time.Time
	// able is when the receiver last had a suspect or an idle handler. After companyWaitMax without either, the
	// receiver is stuck. It then lets the Client's other receivers isolate, until one of its handlers asks for a
	// message.
	able  time.Time
	stuck bool
	asked *shareSession // its fetch of a suspect is in flight
	lease *lease        // the suspect, until its verdict is saved
}

const (
	// companyWaitMax is how long suspects wait for running handlers. One that takes hours must not stop the receiver.
	companyWaitMax = 30 * time.Second
	// othersPauseMax is how long an isolation pauses the Client's other receivers. Suspects wait for their running
	// handlers for half of that time.
	othersPauseMax = 5 * time.Second
)

// yieldsToSuspects reports whether the receiver is to start no handler, because another has just begun an isolation.
func (r *receiver) yieldsToSuspects() bool {
	since := r.q.c.isolating.Load()
	return since != nil && time.Since(*since) < othersPauseMax
}

// isolateLocked begins, continues or ends the isolation. It is called after every event for which the isolation may
// wait.
func (r *receiver) isolateLocked() {
	a, now := &r.alone, time.Now()
	if a.lease != nil || r.idle > 0 {
		a.able = now
	}
	l := a.lease
	judged := l != nil && l.state >= leaseJudged
	if judged && len(l.s.verdicts) == 0 && l.s.ack == nil {
		a.lease = nil
	}

	if a.lease != nil || a.asked != nil {
		return
	}
	next := r.suspiciousLocked()
	if a.stuck = a.stuck || (a.on && now.Sub(a.able) >= companyWaitMax); a.stuck {
		next = nil
	}
	switch {
	case next != nil && a.on:
		wake.Up(next.wake)
		return
	case next != nil && !r.stopped() && r.q.c.isolating.CompareAndSwap(nil, new(now)):
		a.on, a.since, a.able = true, now, now
		r.q.c.cfg.Logger.Warn("messages that may have been in flight when a process ended run one at a time", "queue", r.q.cfg.Name)
	case next == nil && a.on:
		a.on = false
		r.q.c.isolating.Store(nil)
	default:
		return
	}

	for _, m := range r.members {
		m.giveAllBackLocked()
		for _, s := range m.sessions {
			s.expecting = time.Now()
			wake.Up(s.wake)
		}
	}
}

// giveAllBackLocked releases the member's fetched messages, except a suspect.
func (m *shareMember) giveAllBackLocked() {
	for _, l := range m.ready {
		if l.state == leaseFetched && l != m.r.alone.lease {
			l.releaseLocked(true)
		}
	}
}

// suspiciousLocked returns the session to ask for the next suspect, or nil. Higher priorities go first.
func (r *receiver) suspiciousLocked() (next *shareSession) {
	for _, m := range r.members {
		for _, s := range m.sessions {
			goesFirst := next == nil || m.level > next.m.level || s.broker < next.broker
			if s.suspects && goesFirst {
				next = s
			}
		}
	}
	return next
}

// asksAloneLocked reports whether the session is to fetch a suspect now.
func (s *shareSession) asksAloneLocked() bool {
	r, a := s.r, &s.r.alone
	waited := time.Since(a.since)
	others := r.q.c.handed.Load() > 0 && waited < othersPauseMax/2
	allIdle := r.idle == r.pace.Handlers && r.handed == 0 && !others
	waitedEnough := r.idle > 0 && waited >= companyWaitMax
	quiet := allIdle || waitedEnough
	noSuspectRuns := a.lease == nil && a.asked == nil
	canFetch := s.conn != nil && s.fetch == nil && !s.paused
	ready := quiet && noSuspectRuns && canFetch
	return ready && !r.stopped() && r.suspiciousLocked() == s
}

// modeLocked returns the mode of the fetch that the session is about to send.
func (s *shareSession) modeLocked() share.Mode {
	switch {
	case s.r.q.cfg.IgnoreSuspects:
		return share.Relaying
	case s.r.alone.on:
		s.r.alone.asked = s
		return share.Alone
	case s.suspects:
		return share.Beside
	}
	return share.Careful
}

// fetchedAloneLocked applies the result of a fetch to the isolation, once its messages are ready.
func (s *shareSession) fetchedAloneLocked(h *fetchResult) {
	a := &s.r.alone
	if a.asked == s {
		a.asked, s.suspects = nil, len(h.leases)+len(h.passed) > 0
		if len(h.leases) > 0 {
			a.lease = &h.leases[0]
		}
		if l := a.lease; l != nil && l.deliveries >= int(s.r.deliveriesMax.Load()) {
			s.r.q.c.alerts.Warn("a message runs alone for the last time, and is given up if the process ends", "queue", s.r.q.cfg.Name, "message", l.String())
		}
	}
	if a.on {
		s.m.giveAllBackLocked()
	}
	if a.on || s.suspects {
		s.r.isolateLocked()
	}
}
