package mq

import (
	"errors"
	"slices"
	"time"
)

// With QueueConfig.WaitMax, the loop of Queue.Messages must learn that the queue is empty, although each broker knows
// only its own partitions. The receiver has one session for each broker and priority, and numbers all their fetches.
//
//  1. The loop finds no message, and waits for WaitMax.
//  2. beginEmptyCheckLocked notes the number of the next fetch, and wakes the sessions.
//  3. When each session has had an empty response to that fetch or a later one, the loop gets ErrNoMessage.

// ErrNoMessage is what Queue.Messages yields when QueueConfig.WaitMax has passed and the brokers have no message to
// hand out. Messages may still be locked, delayed or waiting for a retry. The loop may continue. Queue.Cancel returns
// it if there is nothing to cancel.
var ErrNoMessage = errors.New("mq: the queue has no message ready")

// emptyCheck is how a loop with QueueConfig.WaitMax learns that the queue is empty. Every session must get an empty
// response to a fetch that it sent after the wait. An earlier fetch could miss a message that was sent during the wait.
type emptyCheck struct {
	timer      *time.Timer // runs during the wait
	firstFetch int         // the number of the first fetch that counts; 0 until the wait is over
}

func (c *emptyCheck) begun() bool { return c.firstFetch > 0 }

// advanceEmptyCheckLocked starts or continues the check for a loop that finds no message.
func (r *receiver) advanceEmptyCheckLocked() (queueEmpty bool) {
	switch wait := r.q.cfg.WaitMax; {
	case wait == 0: // the loop waits without limit
		return false
	case r.emptyCheck.begun():
		return r.foundEmptyLocked()
	case wait < 0: // the loop does not wait at all
		r.beginEmptyCheckLocked()
	case r.emptyCheck.timer == nil:
		r.scheduleEmptyCheckLocked(wait)
	}
	return false
}

func (r *receiver) scheduleEmptyCheckLocked(wait time.Duration) {
	var timer *time.Timer
	timer = time.AfterFunc(wait, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.emptyCheck.timer == timer { // the check has not ended meanwhile
			r.beginEmptyCheckLocked()
		}
	})
	r.emptyCheck.timer = timer
}

func (r *receiver) beginEmptyCheckLocked() {
	r.emptyCheck.firstFetch = r.fetchCount + 1
	r.routeLocked() // wakes the sessions
}

func (r *receiver) endEmptyCheckLocked() {
	if r.emptyCheck.timer != nil {
		r.emptyCheck.timer.Stop()
	}
	r.emptyCheck = emptyCheck{}
}

// foundEmptyLocked reports whether a check that has begun shows that the loop can get no message now.
func (r *receiver) foundEmptyLocked() bool {
	return !slices.ContainsFunc(r.members, func(m *shareMember) bool { return !m.topicEmptyLocked() })
}

// topicEmptyLocked reports whether all leaders of the member's topic have responded to the check without a message.
func (m *shareMember) topicEmptyLocked() bool {
	for _, s := range m.sessions {
		if len(s.assigned) > 0 && s.emptyCheckPendingLocked() {
			return false
		}
	}
	// A member fetches the topic of one priority. Unless each of its partitions has a session, some leader has not been
	// asked. A priority that the brokers refuse is never fetched, and counts as empty.
	fullyRouted := len(m.assigned) > 0 && m.routeErr == nil
	return m.topicRefused || (len(m.ready) == 0 && fullyRouted)
}

// emptyCheckPendingLocked reports whether a check for an empty queue waits for this session.
func (s *shareSession) emptyCheckPendingLocked() bool {
	return s.lastEmptyFetch < s.r.emptyCheck.firstFetch
}
