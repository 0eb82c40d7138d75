package mq

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A receiver (one call of Receive or Messages) has a share session with each broker that it fetches from, for each
// priority. The session fetches messages, keeps a lease for each message's lock, and sends the verdicts of the
// handlers.
//
// A broker ties its locks to a share session, whose requests carry consecutive epochs. Client and broker must agree on
// which locks the session holds, so after a failure the client starts a new session. That reclaims the locks if it can
// (queue_reclaim.go).
//
//  1. serve opens a link (a connection, or a share of one), and the first fetch opens the session with epoch 0.
//  2. After each event, nextRequestLocked chooses a fetch, an acknowledgement or nothing. Verdicts travel with either.
//  3. Each tick renews or expires locks, and releases surplus messages.
//  4. When the receiver stops, closeLocked releases the held messages and closes the session with epoch -1.

const (
	// sessionTick is how often a session checks its locks.
	sessionTick = 100 * time.Millisecond
	// longPollWait is how long a broker holds a fetch. Vivarium brokers end the fetch when an acknowledgement follows.
	// Apache Kafka makes the acknowledgement wait, so its fetches use sessionTick while one may follow.
	longPollWait = time.Second
	// idleLongPollWait replaces longPollWait on a shared connection while the session holds no lock. See
	// transport.Link.
	idleLongPollWait = 2 * time.Minute
	// shareBytesMax bounds the records of one response, and verdictsMax the acknowledgements of one request.
	shareBytesMax = 8 << 20
	verdictsMax   = 1000
)

// shareSession is a member's session with one broker, over its own link. One ShareFetch and one ShareAcknowledge
// may be in flight. Its goroutine connects and runs the timers, the connection's reader handles responses, and a caller
// that is about to wait sends the request itself.
type shareSession struct {
	r      *receiver
	member *shareMember
	broker int32
	wake   chan struct{}

	// receiver.mu guards all further fields. The link and its requests:
	conn                     *transport.Link              // nil unless requests may be sent
	err                      error                        // why conn became nil
	epoch                    int32                        // of the next request
	pendingFetch, pendingAck *shareCall                   // the requests in flight, or nil
	lastSentAt               time.Time                    // of the last request
	fetchRequest             kmsg.ShareFetchRequest       // reused, since a request is encoded at once
	ackRequest               kmsg.ShareAcknowledgeRequest // likewise
	stopping                 bool                         // the session is to be closed
	failures                 retry.Lasting                // for how long the session has been failing
	partitionFailures        retry.Lasting                // likewise for its partitions

	// What the broker knows and has reported:
	assigned           []share.Part // the partitions to fetch from
	partitionsAtBroker []share.Part // the partitions in the broker's copy of the session
	mode               share.Mode   // how the broker was last told to treat suspects
	sendsNotices       bool         // the broker reports the queue's state in responses; earlier releases do not
	hasSuspects        bool         // the broker has messages that must run alone; see queue_isolation.go
	lockDuration       time.Duration
	clock              brokerClock
	supply             supply

	// The locked messages:
	leases          map[leaseKey]*lease
	awaitingHandler int       // how many of them wait for a handler
	backingOff      int       // how many of them wait for a retry
	verdicts        []verdict // not sent yet
	reclaimedInTick bool      // the session has asked for the member's orphans since their last tick
	ticker          *time.Ticker
	ticking         bool // ticker runs; see idleLocked

	// When to send accepts; see holdsAcceptsLocked:
	acceptDelay   time.Duration // what the broker allowed with the last messages
	delaysAccepts bool          // verdicts were sent less than acceptDelay ago

	// When to fetch; see queue_prefetch.go:
	lastFetch         int         // the number of the session's last fetch, from receiver.fetchCount
	lastEmptyFetch    int         // the number of its last fetch that found nothing
	backlogExpectedAt time.Time   // since when the broker is expected to have messages; zero if it is not
	lingerTimer       *time.Timer // runs while requests are held back, to collect verdicts
	pausedUntilTick   bool        // a partition has failed, or the client buffers too much: no fetch until the next tick
	// pausedForBusyHandlers is set when the broker is drained and every handler is busy: no fetch until one is idle, or
	// the next tick. Meanwhile new messages go to idle receivers, and the next verdict has no long poll to interrupt.
	pausedForBusyHandlers bool
}

// shareCall is a request in flight.
type shareCall struct {
	s            *shareSession
	conn         *transport.Link
	req          kmsg.Request // until it is encoded
	key, version int16
	verdicts     []verdict
	reclaims     []share.Reclaim
	recordsMax   int
	prefers      share.Preference
	wait         time.Duration // how long the broker may hold a fetch
	opensSession bool          // the session's first fetch
	interrupted  bool          // an acknowledgement was sent behind this fetch, to end its wait
	sentAt       time.Time
}

func newShareSession(m *shareMember, broker int32) *shareSession {
	return &shareSession{r: m.r, member: m, broker: broker, wake: make(chan struct{}, 1), leases: map[leaseKey]*lease{}, backlogExpectedAt: time.Now()}
}

// run opens the session again whenever it fails, until the receiver stops.
func (s *shareSession) run() {
	r, c := s.r, s.r.q.c
	for failures := 1; ; failures++ {
		addr, _ := c.cluster.View().Brokers[s.broker]
		err := s.serve(addr)
		r.mu.Lock()
		if s.epoch > 1 { // the session got beyond its first request, so the backoff starts again
			failures = 1
		}

		s.resetLocked(err)
		retired := len(s.assigned) == 0
		if retired {
			delete(s.member.sessions, s.broker)
			r.sessionCount--
		} else if errors.Is(err, ErrShareSessionLimitReached) {
			s.warnOfSessionLimit()
		} else if err != nil {
			r.logIfPersistent(&s.failures, fmt.Errorf("broker %d: %w", s.broker, err))
		}
		r.mu.Unlock()
		if retired || err == nil {
			return
		}

		c.cluster.RefreshAvoiding(addr) // refreshes the metadata, preferably from another broker
		if !transport.Temporary(err) {
			r.fail(err)
		}
		if c.sleep(r.ctx, c.backoff(failures)) != nil {
			return
		}
	}
}

// resetLocked gives up the session's locks and its pending verdicts.
func (s *shareSession) resetLocked(cause error) {
	s.orphanWithSentLocked(func(share.Part, share.Lock) bool { return true }, cause)

	s.epoch = 0
	s.pendingFetch = nil
	s.pendingAck = nil
	s.partitionsAtBroker = nil
	s.backlogExpectedAt = time.Time{}
	s.hasSuspects = false
	s.mode = share.Plain
	if s.r.isolation.fetcher == s {
		s.r.isolation.fetcher = nil
	}
	s.r.advanceIsolationLocked()
}

// serve runs the session on one link, and returns nil after an orderly close. It closes the link, which makes the
// broker release the remaining locks.
func (s *shareSession) serve(addr string) (result error) {
	r, c := s.r, s.r.q.c
	if _, known := c.cluster.View().Brokers[s.broker]; !known {
		return ErrBrokerNotAvailable
	}
	conn, err := c.pool.Link(r.ctx, addr, s.member.class)
	if err != nil {
		return err
	}
	defer func() { conn.Close(r.q.cfg.Name, s.member.id, result != nil) }()

	stopping, ticker := r.stopping, time.NewTicker(sessionTick)
	defer ticker.Stop()
	r.mu.Lock()
	defer r.mu.Unlock()
	s.conn = conn
	s.err = nil
	s.sendsNotices = false
	s.ticker = ticker
	s.ticking = true
	for s.sendLocked(); s.conn != nil; s.sendLocked() {
		r.mu.Unlock()
		select {
		case <-s.wake:
		case <-ticker.C:
			s.tick()
			err = conn.Err()
		case <-stopping:
			stopping = nil
		case <-r.netCtx.Done():
			err = ErrClosed
		}
		r.mu.Lock()
		s.stopping = stopping == nil
		if err != nil {
			s.disconnectLocked(err)
		}
	}
	return s.err
}

// disconnectLocked makes serve return err.
func (s *shareSession) disconnectLocked(err error) {
	if s.conn != nil {
		s.conn = nil
		s.err = err
		wake.Up(s.wake)
	}
}

// sendLocked sends the requests that are due. It does not wait for their responses.
func (s *shareSession) sendLocked() {
	for s.conn != nil {
		call, over := s.nextRequestLocked()
		if over {
			s.disconnectLocked(nil)
		}
		if call == nil {
			s.resumeTickerLocked()
			return
		}
		err := s.conn.SetVersion(call.req)
		if err == nil {
			call.key, call.version = call.req.Key(), call.req.GetVersion()
			call.s, call.conn, call.sentAt = s, s.conn, s.r.q.c.running().Now()
			s.lastSentAt = call.sentAt
			err = s.conn.SendNow(call.req, max(call.wait, longPollWait), call.handleResponse)
		}
		if err != nil {
			s.disconnectLocked(err)
		}
	}
}

// idleLocked reports whether the session only waits for its long poll, so that a tick would find nothing to do.
func (s *shareSession) idleLocked() bool {
	longPolling := s.pendingFetch != nil && s.pendingFetch.wait == idleLongPollWait && !s.pendingFetch.interrupted
	hasWork := s.pendingAck != nil || len(s.leases)+len(s.member.ready)+s.r.handedOut != 0
	suspended := s.pausedUntilTick || s.pausedForBusyHandlers || s.r.handlersStalled
	needsTick := suspended || s.hasSuspects || s.r.isolation.active
	return longPolling && !hasWork && !needsTick
}

// resumeTickerLocked starts the ticker when the session has work again. The first tick without work stops it.
func (s *shareSession) resumeTickerLocked() {
	if !s.ticking && !s.idleLocked() {
		s.ticking = true
		s.ticker.Reset(sessionTick)
	}
}

// wakeIdleLocked wakes the sessions whose tickers have stopped.
func (r *receiver) wakeIdleLocked() {
	for _, m := range r.members {
		for _, s := range m.sessions {
			if !s.ticking {
				wake.Up(s.wake)
			}
		}
	}
}

// tick renews or expires locks, releases surplus messages, and ends the pauses that last for one tick.
func (s *shareSession) tick() {
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	if s.idleLocked() {
		s.ticking = false
		s.ticker.Stop()
	} else if s.r.handedOut > 0 { // handlers are busy, so idle sessions may have to end their long polls
		s.r.wakeIdleLocked()
	}

	s.followLeadersLocked()
	now := s.r.q.c.running().Now()
	for _, l := range s.leases {
		l.tickLocked(now)
	}
	s.r.watchHandlersLocked(now)
	s.r.updatePaceLocked()
	s.releaseSurplusLocked()
	if s.hasSuspects || s.r.isolation.active {
		s.r.advanceIsolationLocked()
	}

	s.member.ready = slices.DeleteFunc(s.member.ready, func(l *lease) bool { return l.state != leaseFetched })
	s.pausedUntilTick = false
	s.pausedForBusyHandlers = false
	if len(s.member.ready) > 0 || s.r.handlersStalled || s.r.isolation.active { // handlers may have waited long enough for higher priorities
		s.r.wakeHandlers.Broadcast()
	}
}

// nextRequestLocked returns the request to send now, if any; over reports that the session is closed.
func (s *shareSession) nextRequestLocked() (_ *shareCall, over bool) {
	if s.stopping {
		return s.closeLocked()
	}
	if s.lingerTimer != nil {
		return nil, false
	}

	if reclaims := s.reclaimsDueLocked(); len(reclaims) > 0 {
		if s.pendingFetch == nil {
			return s.buildReclaimLocked(reclaims), false
		}
		if s.pendingAck == nil && !s.pendingFetch.interrupted {
			return s.buildAckLocked(s.nextEpoch()), false // it ends the fetch's wait
		}
	}

	budget := s.fetchSizeLocked()
	fetch := budget > 0
	partitionsChanged := !slices.Equal(s.assigned, s.partitionsAtBroker)

	// Verdicts piggyback on a fetch, unless Settle waits for one and the fetch may be a long poll.
	plainFetch := fetch && !partitionsChanged
	mayCarry := plainFetch && (!settleWaitsFor(s.verdicts) || s.hasBacklogLocked())
	piggyback := mayCarry && !slices.ContainsFunc(s.verdicts, func(v verdict) bool { return v.renewedLease != nil })

	// An acknowledgement carries the other verdicts. Even an empty one ends the fetch that waits at the broker.
	needsAck := len(s.verdicts) > 0 && !piggyback && !s.holdsAcceptsLocked()
	mustEndFetch := func() bool {
		mayWait := s.pendingFetch != nil && s.pendingFetch.reclaims == nil
		return mayWait && (partitionsChanged || s.unwantedFetchLocked())
	}
	// With Credit, a released message must come again before later ones, so no fetch may overtake a verdict.
	keepsOrder := piggyback || len(s.verdicts) == 0 || s.r.q.cfg.Credit == 0
	switch {
	case s.pendingAck == nil && (needsAck || mustEndFetch()):
		return s.buildAckLocked(s.nextEpoch()), false
	case fetch && keepsOrder:
		return s.buildFetchLocked(budget, piggyback), false
	case s.cancelPollDueLocked():
		return s.buildAckLocked(s.nextEpoch()), false
	}
	return nil, false
}

// settleWaitsFor reports whether Settle waits for one of the verdicts.
func settleWaitsFor(verdicts []verdict) bool {
	return slices.ContainsFunc(verdicts, func(v verdict) bool { return v.result != nil })
}

// hasBacklogLocked reports whether a fetch without a wait is likely to return messages.
func (s *shareSession) hasBacklogLocked() bool {
	return s.r.onVivarium && !s.backlogExpectedAt.IsZero()
}

// closeLocked releases the held messages, including those of the last fetch, and then closes the session.
func (s *shareSession) closeLocked() (_ *shareCall, over bool) {
	for _, l := range s.leases {
		interrupted := l.state == leaseHandedOut && s.r.wasStopped
		remark := share.Remark{Untouched: l.state == leaseFetched || l.releaseUncounted || interrupted, Surplus: l.state == leaseFetched}
		if l.state == leaseHandedOut && s.r.handlersAbandoned && s.r.q.cfg.DurableLocks { // its handler is still running
			remark.Wait = millisUp(s.lockDuration)
		}
		l.queueVerdictLocked(verdict{kind: share.Release, Remark: remark})
		l.state = leaseLost
	}
	switch {
	case s.pendingAck != nil:
		return nil, false
	case s.epoch == 0: // the session was never opened, or its closing request is done
		return nil, true
	case s.pendingFetch != nil || len(s.verdicts) > verdictsMax:
		return s.buildAckLocked(s.nextEpoch()), false
	}
	s.epoch = 0
	return s.buildAckLocked(-1), false
}

func (s *shareSession) nextEpoch() int32 {
	epoch := s.epoch
	s.epoch = epoch%math.MaxInt32 + 1
	return epoch
}

// warnOfSessionLimit logs that the broker keeps refusing the session, even if the client has no Logger.
func (s *shareSession) warnOfSessionLimit() {
	if lasted, report := s.failures.Failed(time.Now()); report {
		s.r.q.c.alerts.Warn("a receiver waits, because a broker has reached group.share.max.share.sessions",
			"queue", s.r.q.cfg.Name, "broker", s.broker, "for", lasted,
			"cure", "raise that setting, or run fewer receivers")
	}
}
