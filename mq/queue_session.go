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
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// A broker ties its locks to a share session, whose requests carry consecutive epochs. Client and broker must agree on
// which locks the session holds, so after a failure the client drops them all and starts a new session.
//
//  1. serve opens a link, and the first fetch opens the session with epoch 0.
//  2. After each event, nextLocked chooses a fetch, an acknowledgement or nothing. Verdicts travel with either.
//  3. Each tick renews or expires locks, and releases surplus messages.
//  4. When the receiver stops, closeLocked releases the held messages and closes the session with epoch -1.

const (
	// sessionTick is how often a session checks its locks.
	sessionTick = 100 * time.Millisecond
	// pollWait is how long a broker holds a fetch. Vivarium brokers end the fetch when an acknowledgement follows.
	// Apache Kafka makes the acknowledgement wait, so its fetches use sessionTick while one may follow.
	pollWait = time.Second
	// idleWait replaces pollWait on a shared connection while the session holds no lock. See transport.Link.
	idleWait = 2 * time.Minute
	// shareBytesMax bounds the records of one response, and verdictsMax the acknowledgements of one request.
	shareBytesMax = 8 << 20
	verdictsMax   = 1000
)

// shareSession is a member's session with one broker, over its own link. One ShareFetch and one ShareAcknowledge
// may be in flight. Its goroutine connects and runs the timers, the connection's reader handles responses, and a caller
// that is about to wait sends the request itself.
type shareSession struct {
	r      *receiver
	m      *shareMember
	broker int32
	wake   chan struct{}

	ticker               *time.Ticker
	ticking              bool            // ticker runs; see idleLocked
	conn                 *transport.Link // nil unless requests may be sent
	err                  error           // why conn became nil
	wanted, known        []share.Part    // the partitions to fetch from, and those in the broker's session
	held                 map[leaseKey]*lease
	backingOff           int           // held leases in leaseBackoff
	fetched              int           // held leases in leaseFetched
	turn                 int           // the value of receiver.fetches at its last fetch
	emptyIn              int           // the turn of its last fetch that found nothing
	notices              bool          // the broker sends share.NoticeTag
	suspects             bool          // the broker has reported suspects
	mode                 share.Mode    // the mode that the broker has for this session
	trouble, partTrouble retry.Lasting // failures of the session, and of its partitions
	verdicts             []verdict
	lock                 time.Duration
	expecting            time.Time   // since when the broker is expected to have messages; zero if it is not
	clock                brokerClock // the leader's
	gathering            *time.Timer // runs while no request is sent; see gatherLocked
	epoch                int32
	fetch, ack           *shareCall
	// Reused for every request, which is encoded at once.
	fetchRequest kmsg.ShareFetchRequest
	ackRequest   kmsg.ShareAcknowledgeRequest
	paused       bool // a partition has failed: no fetch until the next tick
	// lazy is set when the broker is drained and every handler is busy: no fetch until one is idle, or the next tick.
	// Meanwhile new messages go to idle receivers, and the next verdict has no long poll to interrupt.
	lazy     bool
	stopping bool
}

// shareCall is a request in flight.
type shareCall struct {
	s            *shareSession
	conn         *transport.Link
	req          kmsg.Request // until it is encoded
	key, version int16
	verdicts     []verdict
	records      int
	wait         time.Duration // how long the broker may hold a fetch
	opens        bool          // the session's first fetch
	cut          bool          // an acknowledgement was sent behind this fetch, to end its wait
	sent         time.Time
}

func newShareSession(m *shareMember, broker int32) *shareSession {
	return &shareSession{r: m.r, m: m, broker: broker, wake: make(chan struct{}, 1), held: map[leaseKey]*lease{}, expecting: time.Now()}
}

// run opens the session again whenever it fails, until the receiver stops.
func (s *shareSession) run() {
	r, c := s.r, s.r.q.c
	for failures := 1; ; failures++ {
		addr, _ := c.cluster.View().Brokers[s.broker]
		err := s.serve(addr)
		r.mu.Lock()
		if s.epoch > 1 {
			failures = 1
		}

		s.resetLocked(err)
		retired := len(s.wanted) == 0
		if retired {
			delete(s.m.sessions, s.broker)
			r.sessions--
		} else if errors.Is(err, ErrShareSessionLimitReached) {
			r.reportLasting(&s.trouble, fmt.Errorf("broker %d has reached group.share.max.share.sessions: %w", s.broker, err))
		} else if err != nil {
			r.reportLasting(&s.trouble, fmt.Errorf("broker %d: %w", s.broker, err))
		}
		r.mu.Unlock()
		if retired || err == nil {
			return
		}

		c.cluster.Suspect(addr)
		if !transport.Temporary(err) {
			r.fail(err)
		}
		if c.sleep(r.ctx, c.backoff(failures)) != nil {
			return
		}
	}
}

// resetLocked drops the session's locks and fails its pending verdicts.
func (s *shareSession) resetLocked(cause error) {
	for _, l := range s.held {
		l.loseLocked()
	}
	for _, call := range []*shareCall{s.fetch, s.ack} {
		if call != nil {
			s.verdicts = append(s.verdicts, call.verdicts...)
		}
	}
	for i := range s.verdicts {
		s.r.loseVerdict(&s.verdicts[i], cause)
	}
	s.verdicts, s.known, s.epoch, s.fetch, s.ack, s.expecting = nil, nil, 0, nil, nil, time.Time{}
	s.suspects, s.mode = false, share.Plain
	if s.r.alone.asked == s {
		s.r.alone.asked = nil
	}
	s.r.isolateLocked()
}

// serve runs the session on one link, and returns nil after an orderly close. It closes the link, which makes the
// broker release the remaining locks.
func (s *shareSession) serve(addr string) (result error) {
	r, c := s.r, s.r.q.c
	if _, known := c.cluster.View().Brokers[s.broker]; !known {
		return ErrBrokerNotAvailable
	}
	conn, err := c.pool.Link(r.ctx, addr, s.m.class)
	if err != nil {
		return err
	}
	defer func() { conn.Close(r.q.cfg.Name, s.m.id, result != nil) }()

	stopping, ticker := r.stopping, time.NewTicker(sessionTick)
	defer ticker.Stop()
	r.mu.Lock()
	defer r.mu.Unlock()
	s.conn, s.err, s.notices, s.ticker, s.ticking = conn, nil, false, ticker, true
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
		s.conn, s.err = nil, err
		wake.Up(s.wake)
	}
}

func (s *shareSession) sendLocked() {
	for s.conn != nil {
		call, over := s.nextLocked()
		if over {
			s.disconnectLocked(nil)
		}
		if call == nil {
			s.keepTimeLocked()
			return
		}
		err := s.conn.SetVersion(call.req)
		if err == nil {
			call.key, call.version = call.req.Key(), call.req.GetVersion()
			call.s, call.conn, call.sent = s, s.conn, time.Now()
			err = s.conn.SendNow(call.req, max(call.wait, pollWait), call.handleResponse)
		}
		if err != nil {
			s.disconnectLocked(err)
		}
	}
}

// idleLocked reports whether the session only waits for its long poll, so that a tick would find nothing to do.
func (s *shareSession) idleLocked() bool {
	longPolling := s.fetch != nil && s.fetch.wait == idleWait && !s.fetch.cut
	hasWork := s.ack != nil || len(s.held)+len(s.m.ready)+s.r.handed != 0
	suspended := s.paused || s.lazy || s.r.stalled
	needsTick := suspended || s.suspects || s.r.alone.on
	return longPolling && !hasWork && !needsTick
}

// keepTimeLocked starts the ticker when the session has work again. The first tick without work stops it.
func (s *shareSession) keepTimeLocked() {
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

func (s *shareSession) tick() {
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	if s.idleLocked() {
		s.ticking = false
		s.ticker.Stop()
	} else if s.r.handed > 0 { // handlers are busy, so idle sessions may have to end their long polls
		s.r.wakeIdleLocked()
	}

	now := time.Now()
	for _, l := range s.held {
		l.tickLocked(now)
	}
	s.r.updatePaceLocked()
	s.giveBackLocked()
	if s.suspects || s.r.alone.on {
		s.r.isolateLocked()
	}

	s.m.ready = slices.DeleteFunc(s.m.ready, func(l *lease) bool { return l.state != leaseFetched })
	s.paused, s.lazy = false, false
	if len(s.m.ready) > 0 || s.r.stalled || s.r.alone.on { // handlers may have waited long enough for higher priorities
		s.r.changed.Broadcast()
	}
}

// nextLocked returns the request to send now, if any; over reports that the session is closed.
func (s *shareSession) nextLocked() (_ *shareCall, over bool) {
	if s.stopping {
		return s.closeLocked()
	}
	if s.gathering != nil {
		return nil, false
	}

	budget, moved := s.planLocked(), !slices.Equal(s.wanted, s.known)
	fetch := budget > 0
	// Verdicts piggyback on a fetch, unless Settle waits for one and the fetch may be a long poll.
	plainFetch := fetch && !moved
	mayCarry := plainFetch && (!awaited(s.verdicts) || s.promptLocked())
	piggyback := mayCarry && !slices.ContainsFunc(s.verdicts, func(v verdict) bool { return v.renews != nil })
	needsAck := len(s.verdicts) > 0 && !piggyback
	mustEndFetch := func() bool { return s.fetch != nil && (moved || s.unwantedFetchLocked()) }
	keepsOrder := piggyback || len(s.verdicts) == 0 || s.r.q.cfg.Credit == 0
	switch {
	case s.ack == nil && (needsAck || mustEndFetch()):
		return s.acknowledgeLocked(s.nextEpoch()), false
	case fetch && keepsOrder: // or the fetch would overtake a release
		return s.fetchLocked(budget, piggyback), false
	}
	return nil, false
}

// awaited reports whether Settle waits for one of the verdicts.
func awaited(verdicts []verdict) bool {
	return slices.ContainsFunc(verdicts, func(v verdict) bool { return v.result != nil })
}

// promptLocked reports whether a fetch without a wait is likely to return messages.
func (s *shareSession) promptLocked() bool { return s.r.vivarium && !s.expecting.IsZero() }

// closeLocked releases the held messages, including those of the last fetch, and then closes the session.
func (s *shareSession) closeLocked() (_ *shareCall, over bool) {
	for _, l := range s.held {
		interrupted := l.state == leaseHanded && s.r.wasStopped
		remark := share.Remark{Untouched: l.state == leaseFetched || l.uncounted || interrupted}
		if l.state == leaseHanded && s.r.abandoned && s.r.q.cfg.DurableLocks { // its handler is still running
			remark.Wait = millisUp(s.lock)
		}
		l.judgeLocked(verdict{kind: share.Release, Remark: remark})
		l.state = leaseLost
	}
	switch {
	case s.ack != nil:
		return nil, false
	case s.epoch == 0:
		return nil, true
	case s.fetch != nil || len(s.verdicts) > verdictsMax:
		return s.acknowledgeLocked(s.nextEpoch()), false
	}
	s.epoch = 0
	return s.acknowledgeLocked(-1), false
}

func (s *shareSession) nextEpoch() int32 {
	epoch := s.epoch
	s.epoch = epoch%math.MaxInt32 + 1
	return epoch
}

// handleResponse handles the call's response. It decodes the records before it takes the mutex.
func (call *shareCall) handleResponse(body []byte, err error) {
	var resp kmsg.Response
	if err == nil {
		resp, err = call.conn.Decode(call.key, call.version, body)
	}
	var h fetchResult
	s := call.s
	fetched, _ := resp.(*kmsg.ShareFetchResponse)
	if fetched != nil {
		h.withheld = call.opens && fetched.ThrottleMillis > 0
		err = s.unpackAll(&h, fetched)
	}

	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	switch {
	case s.conn != call.conn:
		return
	case err != nil:
	case fetched != nil:
		call.sent = call.sent.Add(min(h.waited, time.Since(call.sent)))
		err = s.fetchedLocked(call, &h, fetched.AcquisitionLockTimeoutMillis)
	default:
		err = s.acknowledgedLocked(call, resp.(*kmsg.ShareAcknowledgeResponse))
	}
	if err != nil {
		s.disconnectLocked(err)
	}
	s.sendLocked()
}

// partErrors holds errors by partition. It is usually nil.
type partErrors map[share.Part]error

func (e *partErrors) note(part share.Part, err error) {
	if err == nil {
		return
	}
	if *e == nil {
		*e = partErrors{}
	}
	(*e)[part] = err
}

func (s *shareSession) acknowledgedLocked(call *shareCall, acked *kmsg.ShareAcknowledgeResponse) error {
	if err := codeErrorWithText(acked.ErrorCode, acked.ErrorMessage); err != nil {
		return err
	}
	var refused partErrors
	for _, t := range acked.Topics {
		for _, p := range t.Partitions {
			refused.note(share.Part{Topic: t.TopicID, Index: p.Partition}, codeErrorWithText(p.ErrorCode, p.ErrorMessage))
		}
	}
	s.ack = nil
	if acked.UnknownTags.Len() > 0 {
		s.noticeLocked(wire.Tagged(&acked.UnknownTags, share.NoticeTag))
	}
	err := s.finishCallLocked(call, refused, acked.AcquisitionLockTimeoutMillis)
	if s.r.alone.on {
		s.r.isolateLocked()
	}
	return err
}

// noticeLocked acts on the value of share.NoticeTag, which may be missing.
func (s *shareSession) noticeLocked(value []byte) {
	if len(value) == 0 {
		return
	}
	n := share.ParseNotice(value)
	s.notices, s.suspects = true, s.suspects || (n.Suspects && !s.r.q.cfg.IgnoreSuspects)
	s.r.noteDeliveriesMax(int(n.DeliveriesMax))
	if n.NoLetterTopic {
		s.r.declareLettersAgain()
	}
}

// finishCallLocked completes a call's verdicts. On an error, broker and session disagree about locks and must restart.
func (s *shareSession) finishCallLocked(call *shareCall, refused partErrors, lockMillis int32) (err error) {
	if lockMillis > 0 {
		s.lock = time.Duration(lockMillis) * time.Millisecond
	}
	for i := range call.verdicts {
		v := &call.verdicts[i]
		cause := refused[v.Part]
		if cause == nil {
			if v.failed != nil {
				v.failed.reportLocked(v)
			}
			v.finish(nil)
			if v.renews != nil {
				v.renews.locked, v.renews.renewing = call.sent, false
			}
			continue
		}

		s.r.loseVerdict(v, cause)
		if i == 0 || call.verdicts[i-1].Part != v.Part {
			s.partitionFailedLocked(v.Part, cause)
		}
		if v.renews != nil {
			v.renews.renewing = false
		}
		if errors.Is(cause, ErrInvalidRecordState) { // the verdicts sent with the bad one were refused too, and their locks would stay
			err = fmt.Errorf("%w: %s", ErrLockLost, cause.Error())
		}
	}

	clear(call.verdicts)
	if cap(s.verdicts) == 0 {
		s.verdicts = call.verdicts[:0]
	}
	return err
}

func (s *shareSession) partitionFailedLocked(part share.Part, cause error) {
	s.paused = true
	s.r.reportLasting(&s.partTrouble, fmt.Errorf("%s: %w", TopicPartition{s.m.topic, part.Index}, cause))
	s.r.q.c.cluster.RefreshSoon(s.m.topic)
	switch code, _ := errors.AsType[Error](cause); code {
	case ErrTopicAuthorizationFailed, ErrCorruptMessage:
		s.m.failLocked(fmt.Errorf("%s: %w", TopicPartition{s.m.topic, part.Index}, cause))
	case ErrNotLeaderOrFollower, ErrFencedLeaderEpoch, ErrUnknownTopicID, ErrUnknownTopicOrPartition:
		for _, l := range s.held {
			if l.Part == part {
				l.loseLocked()
			}
		}
	}
}
