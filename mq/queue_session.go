package mq

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A receiver (one call of Receive or Messages) has a share session (KIP-932) with each broker that it fetches from, for
// each priority. The session fetches messages, tracks the broker's lock on each message in a lease, and sends the
// handlers' verdicts: accept, release or reject.
//
// This file has the session's state, and the goroutine that keeps the session connected:
//
//  1. serve opens a link: a connection, or a part of one that several sessions share.
//  2. After each event, sendLocked sends the requests that are due (queue_session_send.go). The connection's reader
//     applies the responses (queue_session_response.go).
//  3. Ten times a second, tick renews or expires locks.
//  4. After a failure, client and broker may disagree on which locks the session holds. So run resets the session and
//     returns to step 1. The new session asks for the old locks again (queue_reclaim.go).
//  5. When the receiver stops, sendLocked releases the held messages and closes the session.

// sessionTick is how often a session checks its locks.
const sessionTick = 100 * time.Millisecond

// shareSession is a group member's session with one broker.
type shareSession struct {
	r      *receiver
	member *shareMember
	broker int32
	wake   chan struct{} // makes the session's goroutine call sendLocked

	// receiver.mu guards all further fields.

	// The state of the session's goroutine:
	conn              *transport.Link // nil while the session is disconnected
	disconnectErr     error           // why conn became nil; nil after an orderly close
	closing           bool            // the receiver has stopped, so the session is to be closed
	ticker            *time.Ticker
	ticking           bool          // false while the session is idle, so that thousands of idle sessions cost no wakeups
	sessionFailures   retry.Lasting // for how long the session has been failing, for the log
	partitionFailures retry.Lasting // likewise for its partitions

	// The session's work:
	assigned        []share.Part        // the partitions to fetch from, sorted
	leases          map[leaseKey]*lease // the messages that the broker has locked for the session
	awaitingHandler int                 // how many leases wait for a handler
	backingOff      int                 // how many leases wait for a retry
	verdicts        []verdict           // not sent yet

	// What the broker has reported:
	sendsNotices bool // its responses describe the queue's state; those of Kafka and earlier releases do not
	lockDuration time.Duration
	clock        brokerClock // its time, by which messages expire
	supply       supply      // whether it has new messages and retries (queue_fairness.go)

	sessionRequests // what has been sent (queue_session_send.go)
	fetchPacing     // when to fetch (queue_prefetch.go)
	verdictBatching // when to send verdicts (queue_verdict_batching.go)
	lastTryState    // whether to fetch a suspect's last try (queue_last_try.go)
}

func newShareSession(m *shareMember, broker int32) *shareSession {
	s := &shareSession{r: m.r, member: m, broker: broker, wake: make(chan struct{}, 1), leases: map[leaseKey]*lease{}}
	s.backlogExpectedAt = time.Now() // until the first response, the broker may have messages
	return s
}

// run opens the session again whenever it fails, until the receiver stops or no longer needs the broker.
func (s *shareSession) run() {
	client := s.r.q.c
	for failures := 1; ; failures++ {
		addr := client.cluster.View().Brokers[s.broker]
		err := s.serve(addr)

		s.r.mu.Lock()
		wasEstablished := s.epoch > 1 // the session got beyond its first request
		s.resetLocked(err)
		removed := s.removeIfUnassignedLocked()
		if removed || err == nil {
			s.r.mu.Unlock()
			return
		}
		s.logFailureLocked(err)
		s.r.mu.Unlock()

		client.cluster.RefreshAvoiding(addr) // refreshes the metadata, preferably from another broker
		if !transport.Temporary(err) {
			s.r.fail(err)
		}
		if wasEstablished {
			failures = 1
		}
		if client.sleep(s.r.ctx, client.backoff(failures)) != nil {
			return
		}
	}
}

// removeIfUnassignedLocked removes the session from its member if the broker leads none of the member's partitions.
func (s *shareSession) removeIfUnassignedLocked() (removed bool) {
	if len(s.assigned) > 0 {
		return false
	}
	delete(s.member.sessions, s.broker)
	s.r.sessionCount--
	return true
}

// logFailureLocked logs why the session has failed, if its failures have gone on for long.
func (s *shareSession) logFailureLocked(err error) {
	if !errors.Is(err, ErrShareSessionLimitReached) {
		s.r.logIfPersistent(&s.sessionFailures, fmt.Errorf("broker %d: %w", s.broker, err))
		return
	}
	if lasted, report := s.sessionFailures.Failed(time.Now()); report {
		s.r.q.c.alerts.Warn("a receiver waits, because a broker has reached group.share.max.share.sessions",
			"queue", s.r.q.cfg.Name, "broker", s.broker, "for", lasted,
			"cure", "raise that setting, or run fewer receivers")
	}
}

// resetLocked prepares a disconnected session for being opened anew. Its leases and unconfirmed verdicts become
// orphans, which the member keeps until a session has reclaimed their locks.
func (s *shareSession) resetLocked(cause error) {
	allLocks := func(share.Part, share.Lock) bool { return true }
	s.orphanSentAndUnsentLocked(allLocks, cause)

	s.epoch = openingEpoch
	s.pendingFetch = nil
	s.pendingAck = nil
	s.partitionsAtBroker = nil
	s.backlogExpectedAt = time.Time{}
	s.mode = share.Plain // as in the broker's new session
	s.forgetLastTryLocked()
}

// serve runs the session on one link, and returns nil after an orderly close. It closes the link, which makes the
// broker release or reserve the remaining locks.
func (s *shareSession) serve(addr string) (err error) {
	client := s.r.q.c
	if _, known := client.cluster.View().Brokers[s.broker]; !known {
		return ErrBrokerNotAvailable
	}
	conn, err := client.pool.Link(s.r.ctx, addr, s.member.class)
	if err != nil {
		return err
	}
	defer func() {
		failed := err != nil
		conn.Close(s.r.q.cfg.Name, s.member.id, failed)
	}()

	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	s.conn = conn
	s.disconnectErr = nil
	s.sendsNotices = false
	s.ticker = time.NewTicker(sessionTick)
	defer s.ticker.Stop()
	s.ticking = true

	for {
		s.sendLocked()
		if s.conn == nil {
			return s.disconnectErr
		}
		s.awaitEventLocked()
	}
}

// awaitEventLocked waits for a wakeup, a tick or the receiver's stop, and applies that event. It releases the mutex
// while it waits.
func (s *shareSession) awaitEventLocked() {
	conn := s.conn
	closing := s.closing
	stopSignal := s.r.verdictsEnded // closed when the stopping receiver has no more verdicts to give
	if closing {
		stopSignal = nil // the closed channel would end every wait at once
	}

	s.r.mu.Unlock()
	var err error
	select {
	case <-s.wake:
	case <-s.ticker.C:
		s.tick()
		err = conn.Err()
	case <-stopSignal:
		closing = true
	case <-s.r.netCtx.Done(): // the receiver no longer waits for an orderly close
		err = ErrClosed
	}
	s.r.mu.Lock()

	s.closing = closing
	if err != nil {
		s.disconnectLocked(err)
	}
}

// disconnectLocked makes serve return err.
func (s *shareSession) disconnectLocked(err error) {
	if s.conn != nil {
		s.conn = nil
		s.disconnectErr = err
		wake.Up(s.wake)
	}
}

// idleLocked reports whether the session only waits for its long poll, so that a tick would find nothing to do.
func (s *shareSession) idleLocked() bool {
	longPolling := s.pendingFetch != nil && s.pendingFetch.wait == idleLongPollWait && !s.pendingFetch.interrupted
	// Messages of other sessions count too: those that are ready for a handler, and those handed out to one.
	hasWork := s.pendingAck != nil || len(s.leases)+len(s.member.ready)+s.r.handedOut != 0
	needsTick := s.fetchingPausedLocked() || s.hasLastTry
	return longPolling && !hasWork && !needsTick
}

// resumeTickerLocked starts the ticker when the session has work again. The first tick without work stops it.
func (s *shareSession) resumeTickerLocked() {
	if !s.ticking && !s.idleLocked() {
		s.ticking = true
		s.ticker.Reset(sessionTick)
	}
}

// wakeIdleSessionsLocked wakes the sessions whose tickers have stopped.
func (r *receiver) wakeIdleSessionsLocked() {
	for _, m := range r.members {
		for _, s := range m.sessions {
			if !s.ticking {
				wake.Up(s.wake)
			}
		}
	}
}

// tick does the session's periodic work. It renews or expires locks, releases the fetched messages that no handler will
// take soon, and lets paused fetching resume.
func (s *shareSession) tick() {
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	if s.idleLocked() {
		s.ticking = false
		s.ticker.Stop()
	} else if s.r.handedOut > 0 { // handlers are busy, so idle sessions may have to end their long polls
		s.r.wakeIdleSessionsLocked()
	}

	// Orphan the locks of replaced leaders, renew or expire the others, and warn of slow handlers.
	s.followLeadersLocked()
	now := s.r.q.c.running().Now()
	for _, l := range s.leases {
		l.tickLocked(now)
	}
	s.r.watchHandlersLocked(now)

	// Release the fetched messages that the handlers, at their present pace, will not take soon.
	s.r.updatePaceLocked()
	s.releaseSurplusLocked()

	// Forget the leases that no longer wait for a handler, and end the pauses of fetching.
	s.member.ready = slices.DeleteFunc(s.member.ready, func(l *lease) bool { return l.state != leaseFetched })
	s.pausedUntilTick = false
	s.pausedForBusyHandlers = false

	// An idle handler may be waiting for a higher priority. That wait has a time limit but no timer, so the handlers
	// look again at each tick.
	if len(s.member.ready) > 0 || s.r.handlersStalled {
		s.r.wakeHandlers.Broadcast()
	}
}
