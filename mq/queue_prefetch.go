package mq

import (
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// A receiver fetches in one of two ways. While its handlers are quick, each session keeps its share of what share.Pace
// allows waiting for them. While they are slow, or not measured yet, the sessions fetch for idle handlers only, and
// take turns in that. An idle receiver waits at every broker, so it can get more than it has handlers for; it gives the
// surplus back, which uses up no delivery. A receiver with QueueConfig.Credit always fetches in the second way.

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

// fullLocked reports whether the loop of Messages must wait until one of the messages that it was given is settled.
func (r *receiver) fullLocked() bool {
	if credit := r.q.cfg.Credit; credit > 0 {
		return r.handed >= credit
	}
	return r.q.cfg.InFlightMax == 0 && r.handed >= 2*r.q.cfg.Concurrency*max(r.sessions, 1)
}

// spaceLocked returns how many more messages a receiver with slow handlers takes. It is negative for a surplus.
func (m *shareMember) spaceLocked() int {
	if credit := m.r.q.cfg.Credit; credit > 0 {
		return credit - m.r.handed - m.fetched
	}
	return max(m.r.idle, m.r.q.cfg.InFlightMax-m.r.handed) - m.fetched
}

// inFlightLocked returns how many of the session's messages count for QueueConfig.InFlightMax.
func (s *shareSession) inFlightLocked() int { return len(s.held) - s.backingOff }

// budgetLocked returns how many messages the session could fetch now. It waits until half of its space is free, unless
// the handlers have run out of messages.
func (s *shareSession) budgetLocked() int {
	r := s.r
	if s.conn == nil || s.fetch != nil || s.paused || s.lazy || r.stalled || len(s.wanted)+len(s.known) == 0 || r.stopped() {
		return 0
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
	if s.r.aheadLocked() > 0 {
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

// passTurnLocked wakes the sessions that may have waited for this one's response.
func (s *shareSession) passTurnLocked() {
	for _, other := range s.m.sessions {
		if other != s && other.fetch == nil {
			wake.Up(other.wake)
		}
	}
}

// askedLocked reports whether a receiver with slow handlers is about to learn if this priority has messages. It
// chooses among the priorities only when it knows that of all, so that each gets its turns.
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
	return !s.fetch.cut && s.r.vivarium && (s.r.stopped() || s.turn < s.r.poll.from || s.r.aheadLocked() == 0 && s.m.spaceLocked() <= 0)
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

// poll is how a loop with QueueConfig.WaitMax learns that the queue is empty. Every session has to report it for a
// fetch that was sent after the wait, or a message that was sent before might be missed.
type poll struct {
	timer *time.Timer // runs during the wait
	from  int         // the first number of a fetch that counts; 0 until the wait is over
}

// emptyLocked starts or continues the poll of a loop that finds no message, and reports whether the poll has ended.
func (r *receiver) emptyLocked() bool {
	switch wait := r.q.cfg.WaitMax; {
	case wait == 0:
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
	return m.refused || len(m.ready) == 0 && len(m.assigned) > 0 && m.unrouted == nil
}

// polledLocked reports whether a poll waits for this session.
func (s *shareSession) polledLocked() bool { return s.emptyIn < s.r.poll.from }
