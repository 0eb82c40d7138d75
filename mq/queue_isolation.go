package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A suspect is a message that may have been running when a process crashed. After a second crash it runs alone, so
// that a further one counts against the right message. A receiver does that in an isolation:
//
//  1. A broker reports a suspect (hasSuspects). The receiver releases what it has fetched, and waits for its handlers.
//  2. Its session with that broker fetches a single suspect, and a handler runs it.
//  3. When the broker has saved the handler's result, the verdict, step 2 repeats, until no broker has a suspect.
//
// Only one receiver of a Client isolates at a time. queue_isolation_gate.go keeps the others from running meanwhile.

// isolation is a receiver's state while it runs suspects. A handler that takes hours must not stop the receiver, so
// there are two timeouts, each handlersWaitMax long:
//
//   - The first counts from since. After it, an idle handler runs suspects beside the busy ones.
//   - The second counts from progressAt, so it passes only if every handler stays busy. It ends the isolation.
type isolation struct {
	active bool
	since  time.Time      // when it became active
	gate   *isolationGate // holds the Client's other receivers back

	// Step 2 sets fetcher when it sends the fetch. The response clears fetcher, and sets suspect if it has a message.
	fetcher *shareSession // its fetch of a suspect is in flight
	suspect *lease        // the fetched message, until its verdict is saved
	run     suspectRun    // whether a handler may start the suspect yet

	progressAt time.Time // when the receiver last had a suspect or an idle handler
	stuck      bool      // the second timeout has passed: no isolation begins until a handler asks for a message
}

// occupied reports whether a suspect is being fetched, or has no saved verdict yet.
func (iso *isolation) occupied() bool { return iso.suspect != nil || iso.fetcher != nil }

const (
	// handlersWaitMax is how long suspects wait for the receiver's own running handlers.
	handlersWaitMax = 30 * time.Second
	// othersPause is how long an isolation pauses the Client's other receivers at first. Suspects wait for their
	// running handlers for half of that time.
	othersPause = 5 * time.Second
)

// advanceIsolationLocked begins, continues or ends the isolation. It is called after every event for which the
// isolation may wait.
func (r *receiver) advanceIsolationLocked() {
	iso := &r.isolation
	now := time.Now()
	if iso.suspect != nil || r.idleHandlers > 0 {
		iso.progressAt = now
	}
	if iso.suspect != nil {
		r.advanceSuspectLocked(now)
	}
	if iso.occupied() {
		return
	}

	if iso.active && now.Sub(iso.progressAt) >= handlersWaitMax { // the second timeout
		iso.stuck = true
	}
	next := r.nextSuspectSessionLocked()
	wanted := next != nil && !iso.stuck
	switch {
	case iso.active && wanted:
		wake.Up(next.wake) // it fetches once mayFetchSuspectLocked allows that
	case iso.active:
		r.endIsolationLocked()
	case wanted && !r.stopped():
		r.beginIsolationLocked(now)
	}
}

// advanceSuspectLocked supervises the current suspect until it has a verdict, and lets it go when that is saved.
func (r *receiver) advanceSuspectLocked(now time.Time) {
	l := r.isolation.suspect
	if l.state < leaseSettled { // it has no verdict yet, and its lock is not lost
		r.superviseSuspectLocked(now)
		return
	}
	verdictSaved := len(l.session.verdicts) == 0 && l.session.pendingAck == nil
	if verdictSaved {
		r.endSuspectRunLocked()
	}
}

// beginIsolationLocked begins the isolation, unless another receiver of the Client is in one.
func (r *receiver) beginIsolationLocked(now time.Time) {
	gate := &isolationGate{pausedUntil: now.Add(othersPause)}
	if !r.q.c.isolationGate.CompareAndSwap(nil, gate) {
		return
	}
	r.isolation.active = true
	r.isolation.gate = gate
	r.isolation.since = now
	r.isolation.progressAt = now
	r.q.c.cfg.Logger.Warn("messages that may have been in flight when a process ended run one at a time", "queue", r.q.cfg.Name,
		"cure", "this ends by itself; close queues before their process ends, and look for a job that crashes it")
	r.refetchLocked()
}

func (r *receiver) endIsolationLocked() {
	r.isolation.active = false
	r.q.c.isolationGate.Store(nil)
	r.refetchLocked()
}

// refetchLocked releases the fetched messages, and has all sessions fetch anew, since their modeLocked has changed. A
// receiver has one group member for each priority, and a member has one session with each broker that it fetches from.
func (r *receiver) refetchLocked() {
	for _, m := range r.members {
		m.releaseFetchedLocked()
		for _, s := range m.sessions {
			s.backlogExpectedAt = time.Now() // makes lower priorities wait, or they would overtake the released messages
			wake.Up(s.wake)
		}
	}
}

// releaseFetchedLocked releases the member's fetched messages, except a suspect.
func (m *shareMember) releaseFetchedLocked() {
	for _, l := range m.ready {
		if l.state == leaseFetched && l != m.r.isolation.suspect {
			l.giveBackLocked()
		}
	}
}

// nextSuspectSessionLocked returns the session to ask for the next suspect, or nil. Higher priorities go first.
func (r *receiver) nextSuspectSessionLocked() (next *shareSession) {
	for _, m := range r.members {
		for _, s := range m.sessions {
			// The members come in ascending priority, so the broker id only decides among one member's sessions.
			goesFirst := next == nil || m.priority > next.member.priority || s.broker < next.broker
			if s.hasSuspects && goesFirst {
				next = s
			}
		}
	}
	return next
}

// mayFetchSuspectLocked reports whether the session is to fetch a suspect now.
func (s *shareSession) mayFetchSuspectLocked() bool {
	r, iso := s.r, &s.r.isolation
	canFetch := s.conn != nil && s.pendingFetch == nil && !s.pausedUntilTick
	if !canFetch || iso.occupied() {
		return false
	}

	// handedOut counts the messages that handlers have: r.handedOut in this receiver, and r.q.c.handedOut in the whole
	// Client. So once the own handlers are idle, the second count is that of the other receivers.
	waited := time.Since(iso.since)
	awaitsOtherReceivers := r.q.c.handedOut.Load() > 0 && waited < othersPause/2
	ownHandlersIdle := r.idleHandlers == r.pace.Handlers && r.handedOut == 0
	waitedEnough := r.idleHandlers > 0 && waited >= handlersWaitMax // the first timeout
	mayRun := (ownHandlersIdle && !awaitsOtherReceivers) || waitedEnough
	return mayRun && !r.stopped() && r.nextSuspectSessionLocked() == s
}

// modeLocked returns how the broker is to treat suspects in the fetch that the session is about to send.
func (s *shareSession) modeLocked() share.Mode {
	switch {
	case s.r.q.cfg.IgnoreSuspects:
		return share.Relaying // delivers suspects like other messages, and only marks them
	case s.r.isolation.active:
		return share.Alone // step 2
	case s.hasSuspects:
		return share.SkipSuspects // the receiver knows of them, and cannot run them yet
	}
	return share.StopAtSuspect // leads to the report of step 1
}

// isolateAfterFetchLocked applies the result of a fetch to the isolation, once its messages are ready.
func (s *shareSession) isolateAfterFetchLocked(result *fetchResult) {
	iso := &s.r.isolation
	if iso.fetcher == s {
		iso.fetcher = nil
		// Ask again until a fetch brings nothing: no message, and no offset that this queue skips.
		s.hasSuspects = len(result.leases)+len(result.skipped) > 0
		if len(result.leases) > 0 {
			s.r.beginSuspectRunLocked(&result.leases[0])
		}
	}
	if iso.active {
		s.member.releaseFetchedLocked() // the fetch may have been sent before the isolation began
	}
	if iso.active || s.hasSuspects {
		s.r.advanceIsolationLocked()
	}
}

// lastChance reports whether a crash during this run alone would make the broker give the suspect up. Any queue does so
// after the last delivery. A job queue with a dead-letter topic (hasLetters) also does so at the third (crashesMax)
// crash during which the message ran alone. l.crashes.Alone counts the earlier ones.
func (l *lease) lastChance() bool {
	r := l.member.r
	lastCrash := r.hasLetters && l.crashes.Alone()+1 == r.q.cfg.crashesMax()
	return lastCrash || l.deliveries >= int(r.deliveriesMax.Load())
}
