package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A broker locks each message that it delivers, and redelivers the message when the lock expires. A lease tracks one
// such lock in the client, so that a handler's context ends before the lock expires. A lease is in its session's leases
// map exactly while it is in one of the first three states below, and is no orphan (queue_reclaim.go). The states only
// advance.
//
//  1. leaseFetched: the message waits for a handler.
//  2. leaseHandedOut: the application has the message. The session renews the lock before a third of it is over.
//  3. leaseBackoff: the client waits out a retry's delay, for a broker that cannot do so itself.
//  4. leaseSettled or leaseLost: a verdict is queued for the broker, or the lock is gone.
//
// A verdict is the acknowledgement of a message: accept, release, reject, or renew the lock. For vivarium's brokers it
// may carry a share.Remark, with the wait before a retry, the failure's text, or Untouched: the delivery does not
// count.

type leaseState uint8

const (
	leaseFetched   leaseState = iota
	leaseHandedOut            // to the application
	leaseBackoff              // the lock is kept during a wait, because the broker would redeliver at once
	leaseSettled
	leaseLost
)

type leaseKey struct {
	share.Part
	offset int64
}

// lease is a message whose lock a session holds.
type lease struct {
	message Message // belongs to the application once handed out
	leaseKey
	member     *shareMember
	session    *shareSession // changes when the lock is reclaimed
	lock       share.Lock
	orphaned   bool   // session no longer has the lease
	id         string // Message.ID, for the log
	deliveries int
	crashes    share.Crashes // during which the message may have been in flight
	company    share.Company // of a suspect, as the broker has saved it; 0 while that is not known
	size       int32         // its part of Client.unforwardedBytes while in leaseFetched
	state      leaseState
	// lockedAt is roughly when the broker granted or renewed the lock; retryAt is when leaseBackoff ends.
	lockedAt, retryAt time.Time
	handedOutAt       time.Time
	renewing          bool
	retry             bool // the message comes after a wait
	bodyReturned      bool // the loop body of Messages has returned
	cancelled         bool // the broker finishes the message, whatever its verdict
	releaseUncounted  bool // the release after leaseBackoff uses up no delivery
	acceptMayWait     bool // see holdsAcceptsLocked
	waitedAtLastTick  bool // it was waiting for a handler at the last tick
	ctx               leaseContext
}

// verdict is a pending acknowledgement of the offsets from offset to lastOffset.
type verdict struct {
	leaseKey
	lastOffset int64
	kind       int8
	mayWait    bool // see holdsAcceptsLocked
	lock       share.Lock
	share.Remark
	renewedLease *lease // set if the verdict only renews this lease's lock
	// failedLease and failure are set for a failure that uses up a delivery.
	failedLease *lease
	failure     error
	// result is set if Settle waits. ctx then ends only after the result is sent, because Settle may be waiting on it.
	result chan<- error
	ctx    *leaseContext
}

// canMerge reports whether next can be merged into v: both accept adjacent offsets, and nobody waits for next.
func (v *verdict) canMerge(next *verdict) bool {
	bothAccept := v.kind == share.Accept && next.kind == share.Accept
	adjacent := v.lastOffset+1 == next.offset && v.Part == next.Part
	alike := bothAccept && v.lock == next.lock && v.mayWait == next.mayWait
	return alike && next.result == nil && adjacent
}

// waitDuration returns the wait before the retry.
func (v *verdict) waitDuration() time.Duration {
	return time.Duration(min(v.Wait, math.MaxInt64/int64(time.Millisecond))) * time.Millisecond
}

// finish passes the outcome to the call of Settle that waits for it, if there is one.
func (v *verdict) finish(err error) {
	if v.result != nil {
		v.result <- err
		v.ctx.end(err)
	}
}

// expiredLocked reports whether a fetched message's time to live is over.
func (s *shareSession) expiredLocked(m *Message) bool { return s.clockLocked().expired(m) }

// clockLocked returns the clock of the leader that has timestamped the session's messages. If the leader has not
// reported its time, clockLocked returns the coordinator's clock.
func (s *shareSession) clockLocked() *brokerClock {
	if s.clock.brokerMillis != 0 {
		return &s.clock
	}
	return &s.r.clock
}

// Age returns how long ago a message from a queue reached its topic, by the brokers' clocks. A message without a TTL
// or an ID counts from its Timestamp, which is the sender's unless the topic has message.timestamp.type=LogAppendTime.
// On Apache Kafka the receiver's clock applies. Age is 0 for a message that was not received from a queue.
func (m *Message) Age() time.Duration {
	if m.lease == nil {
		return 0
	}
	r := m.lease.member.r
	r.mu.Lock()
	defer r.mu.Unlock()
	return max(m.lease.session.clockLocked().age(m), 0)
}

// handOutLocked prepares a fetched message for its handler, or reports false if it must no longer be handed
// out.
func (l *lease) handOutLocked() bool {
	m := &l.message
	l.id = m.ID
	now := l.member.r.q.c.running().Now()
	switch {
	case l.state != leaseFetched:
	case l.aboutToExpire(now):
		l.loseLocked()
	case l.session.expiredLocked(m):
		v := verdict{kind: share.Reject, Remark: share.Remark{Reason: share.Expired.Message()}}
		if !m.expiresQuietly {
			v.failedLease = l
			v.failure = errExpired
		}
		l.queueVerdictLocked(v)
	default:
		l.setStateLocked(leaseHandedOut)
		l.handedOutAt = now
		l.ctx.Context = l.member.r.ctx
		if l.member.r.q.cfg.HandlerTimeout > 0 {
			l.limitTime()
		}
		return true
	}
	wake.Up(l.session.wake)
	return false
}

var (
	errHandlerTimeout = fmt.Errorf("QueueConfig.HandlerTimeout has passed: %w", context.DeadlineExceeded)
	errExpired        = errors.New(share.ReasonExpired)
	errUnsettled      = errors.New("Settle was not called in time")
)

// abandonAfter returns how long after its start a handler with a time limit is abandoned.
func (q *Queue) abandonAfter() time.Duration {
	return min(q.cfg.HandlerTimeout, math.MaxInt64-handlerGrace) + handlerGrace
}

// limitTime applies QueueConfig.HandlerTimeout to a message that is about to be handed out.
func (l *lease) limitTime() {
	r := l.member.r
	ctx, cancel := r.q.c.running().WithTimeoutCause(r.ctx, r.q.cfg.HandlerTimeout, errHandlerTimeout)
	l.ctx.Context = ctx
	overrun := r.q.c.running().AfterFunc(r.q.abandonAfter(), func() {
		r.q.c.cfg.Logger.Error("a handler ignores its context beyond QueueConfig.HandlerTimeout", l.attrs("cure", cureIgnoredContext)...)
		l.settle(errHandlerTimeout, nil)
		r.mu.Lock()
		defer r.mu.Unlock()
		if l.state == leaseSettled { // a late Settle then gets ErrLockLost
			l.state = leaseLost
		}
	})
	l.ctx.release = func() {
		overrun.Stop()
		cancel()
	}
}

// aboutToExpire reports whether the lock is about to expire. The margin lets the handler know before any redelivery.
func (l *lease) aboutToExpire(now time.Time) bool {
	return now.Sub(l.lockedAt) > l.session.lockDuration-l.session.lockDuration/20-sessionTick
}

// settle records a handler's result, and sends the outcome to result unless that is nil.
func (l *lease) settle(failure error, result chan<- error) {
	r := l.member.r
	v := l.verdictOf(failure)
	v.result = result
	v.ctx = &l.ctx
	if failure != nil && l.message.replyTo != "" && l.givenUp(&v) {
		l.sendRejection(&v)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case l.state == leaseLost:
		r.loseVerdict(&v, nil)
	case l.state != leaseHandedOut:
		if result != nil {
			result <- errors.New("mq: the message has its verdict already")
		}
	case failure != nil:
		l.failLocked(v, postponed(failure))
	default:
		v.mayWait = l.acceptMayWait && result == nil
		l.queueVerdictLocked(v)
	}

	if result != nil || failure != nil {
		l.session.endLingerLocked()
	}
	if result != nil {
		l.session.sendLocked()
	} else if l.session.lingerTimer == nil && !l.session.holdsAcceptsLocked() {
		wake.Up(l.session.wake) // the handler moves on to the next message, whose verdict may share the request
	}
}

// verdictOf turns a handler's result into a verdict.
func (l *lease) verdictOf(failure error) verdict {
	r, q := l.member.r, l.member.r.q
	if failure == nil {
		return verdict{kind: share.Accept}
	}
	reject, wait := retryPolicy(failure, l.deliveries, q.cfg.RetryBackoff, q.cfg.RetryBackoffMax)
	_, handlerChoseWait := errors.AsType[*verdictError](failure)
	if !handlerChoseWait {
		wait = q.jitter(wait)
	}

	// A stop of the receiver may have caused the failure, whatever its type, so the failure uses up no delivery. A
	// Reject still counts, unless it wraps the error of the stop.
	failedInStop := !reject && (r.interrupted() || r.stopped())
	causedByStop := failedInStop || (r.interrupted() && r.wrapsStopError(failure))
	if postponed(failure) || causedByStop {
		if !handlerChoseWait {
			wait = 0
		}
		return verdict{kind: share.Release, Remark: share.Remark{Untouched: true, Wait: millisUp(wait)}}
	}
	if errors.Is(context.Cause(l.ctx.Context), errHandlerTimeout) && !errors.Is(failure, errHandlerTimeout) {
		failure = fmt.Errorf("QueueConfig.HandlerTimeout has passed: %w", failure)
	}

	v := verdict{kind: share.Release, Remark: share.Remark{Wait: millisUp(wait), Reason: reasonOf(failure)}, failedLease: l, failure: failure}
	if reject {
		v.kind = share.Reject
	}
	return v
}

// wrapsStopError reports whether a failure wraps the error with which a stop ends contexts or calls.
func (r *receiver) wrapsStopError(failure error) bool {
	return slices.ContainsFunc([]error{context.Canceled, ErrClosed, r.callerCtx.Err(), context.Cause(r.callerCtx)}, func(stop error) bool { return errors.Is(failure, stop) })
}

// givenUp reports whether the verdict ends the message's deliveries: it rejects the message, or fails the last
// delivery.
func (l *lease) givenUp(v *verdict) bool {
	most := int(l.member.r.deliveriesMax.Load())
	lastDelivery := most > 0 && l.deliveries >= most
	return v.kind == share.Reject || (!v.Untouched && lastDelivery)
}

// failLocked applies a verdict other than an acceptance, and makes up for what the broker cannot do.
func (l *lease) failLocked(v verdict, postponed bool) {
	r := l.member.r
	if postponed && l == r.isolation.suspect { // a wait tells the broker that the handler has returned
		v.Wait = max(v.Wait, 1)
	}
	// Apache Kafka cannot delay a redelivery. Earlier releases, which send no notices, cannot delay an uncounted one.
	clientMustWait := !r.onVivarium || (v.Untouched && !l.session.sendsNotices && !l.orphaned)
	switch {
	case postponed && !r.onVivarium:
		v.finish(unsupported("Postpone"))
		r.failLocked(unsupported("Postpone"))
		l.queueVerdictLocked(verdict{kind: share.Release})
	case l.givenUp(&v):
		l.queueVerdictLocked(v)
		if !l.session.sendsNotices { // this broker does not report a missing dead-letter topic
			r.declareLettersAgain()
		}
	case v.Wait > 0 && clientMustWait:
		if v.failedLease != nil {
			l.logFailureLocked(&v)
		}
		l.setStateLocked(leaseBackoff)
		l.retryAt = l.member.r.q.c.running().Now().Add(v.waitDuration())
		l.bodyReturned = false
		l.releaseUncounted = v.Untouched
		v.finish(nil)
		l.ctx.end(nil)
	default:
		l.queueVerdictLocked(v)
	}
}

// releaseLocked gives the message back for redelivery at once. If uncounted is set, that uses up no delivery.
func (l *lease) releaseLocked(uncounted bool) {
	l.queueVerdictLocked(verdict{kind: share.Release, Remark: share.Remark{Untouched: uncounted, Surplus: l.state == leaseFetched}})
}

func (l *lease) String() string {
	return fmt.Sprintf("%s at offset %d", TopicPartition{l.member.topic, l.Index}, l.offset)
}

// address makes a verdict one on this lease.
func (l *lease) address(v verdict) verdict {
	v.leaseKey = l.leaseKey
	v.lastOffset = l.offset
	v.lock = l.lock
	return v
}

func (l *lease) queueVerdictLocked(v verdict) {
	v = l.address(v)
	if l.orphaned {
		o := l.member.orphans[l.leaseKey]
		o.lease = nil
		o.verdict = v
	} else if n := len(l.session.verdicts); n > 0 && l.session.verdicts[n-1].canMerge(&v) {
		l.session.verdicts[n-1].lastOffset = v.lastOffset
	} else {
		l.session.verdicts = append(l.session.verdicts, v)
	}
	l.endLocked(leaseSettled)
	if v.result == nil {
		l.ctx.end(nil)
	}
}

// loseLocked records that the lock is gone, and ends the handler's context with ErrLockLost.
func (l *lease) loseLocked() {
	r := l.member.r
	if l.state == leaseHandedOut && !l.renews() && !l.cancelled {
		r.unsettledErrs = append(r.unsettledErrs, &OpError{Op: "settle", Subject: l.String(), Detail: errUnsettled.Error(), Err: ErrLockLost})
		r.wakeHandlers.Signal()
	}
	l.endLocked(leaseLost)
	l.ctx.end(ErrLockLost)
}

func (l *lease) endLocked(state leaseState) {
	l.setStateLocked(state)
	if l.orphaned {
		return
	}
	delete(l.session.leases, l.leaseKey)
	if len(l.session.leases) == 0 {
		l.session.endLingerLocked()
	}
}

// setStateLocked changes the lease's state, and the counts of leases by state.
func (l *lease) setStateLocked(state leaseState) {
	if l.state == leaseHandedOut && l.member.r.atUnsettledLimitLocked() {
		l.member.r.wakeHandlers.Signal()
	}
	if l.state == leaseFetched && l.size > 0 {
		l.member.r.q.c.unforwardedBytes.Add(-int64(l.size))
	}
	l.addToCountsLocked(-1)
	l.state = state
	l.addToCountsLocked(1)
}

// addToCountsLocked adds n to the counters of the lease's current state.
func (l *lease) addToCountsLocked(n int) {
	s := l.session
	switch l.state {
	case leaseFetched:
		s.awaitingHandler += n
		s.member.awaitingHandler += n
		s.supply.fetchedRetries += n * btoi(l.retry)
	case leaseHandedOut:
		s.member.balance.Running(l.retry, n)
		s.r.handedOut += n
		if !s.r.q.cfg.copiesMessages() {
			s.r.q.c.handedOut.Add(int64(n))
		}
	case leaseBackoff:
		s.backingOff += n
	}
}

// tickLocked expires, releases or renews the lock when that is due.
func (l *lease) tickLocked(now time.Time) {
	switch {
	case l.aboutToExpire(now):
		neverSettled := l.state == leaseHandedOut && !l.renews()
		lockTimeLeft := l.session.lockDuration - now.Sub(l.lockedAt)
		l.loseLocked()
		if neverSettled && l.session.sendsNotices && lockTimeLeft > 0 { // the broker would take an expired lock for a crash, and not count the delivery
			remark := share.Remark{Wait: millisUp(lockTimeLeft), Reason: errUnsettled.Error()}
			l.session.verdicts = append(l.session.verdicts, l.address(verdict{kind: share.Release, Remark: remark, failedLease: l, failure: errUnsettled}))
		}
	case l.state == leaseBackoff && !now.Before(l.retryAt):
		l.releaseLocked(l.releaseUncounted)
	case l.awaitsHandlerLocked() && l.member.r.onVivarium && now.Sub(l.lockedAt) >= min(l.session.lockDuration/3, fetchedWaitMax):
		// Stuck handlers must not keep the message from other receivers forever.
		l.member.r.handlersStalled = true
		l.releaseLocked(true)
	case !l.renewing && l.renews() && now.Sub(l.lockedAt) >= l.renewPeriod():
		l.renewLocked(share.Remark{})
	}
}

// awaitsHandlerLocked reports whether the message would start if a handler were idle.
func (l *lease) awaitsHandlerLocked() bool {
	iso := &l.member.r.isolation
	return l.state == leaseFetched && (l != iso.suspect || iso.run.cleared)
}

// renewLocked queues a renewal. No other may be under way.
func (l *lease) renewLocked(remark share.Remark) {
	l.renewing = true
	l.session.verdicts = append(l.session.verdicts, l.address(verdict{kind: share.Renew, Remark: remark, renewedLease: l}))
}

// renews reports whether the lock is renewed. After the loop body of Messages that takes QueueConfig.Credit, and ends
// with a cancellation: a program need not settle a message whose context has ended.
func (l *lease) renews() bool {
	return !l.bodyReturned || (l.member.r.q.cfg.Credit > 0 && !l.cancelled)
}

// renewPeriod returns after how long the lock is renewed. A durable lock is reserved to its end anyway.
func (l *lease) renewPeriod() time.Duration {
	period := l.session.lockDuration / 3
	if l.state == leaseHandedOut && l.lock.Reclaimable() && !l.member.r.q.cfg.DurableLocks {
		return min(period, reclaimRenewPeriod)
	}
	return period
}

// leaseContext is a lazy context.WithCancelCause: a handler that calls neither Done nor Value costs no allocation.
type leaseContext struct {
	context.Context        // nil until the message is handed out
	release         func() // frees the timers of a time limit; may be nil

	mu     sync.Mutex
	cause  error // set by end, unless the parent ended first
	made   context.Context
	cancel context.CancelCauseFunc
}

func (c *leaseContext) end(cause error) {
	c.interrupt(cause)
	if c.release != nil {
		c.release()
	}
}

// interrupt ends the context, and leaves the time limit in force.
func (c *leaseContext) interrupt(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.made != nil {
		c.cancel(cause)
	} else if c.Context != nil && c.Context.Err() == nil {
		c.cause = cmp.Or(c.cause, cause, context.Canceled)
	}
}

func (c *leaseContext) materialize() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.made != nil:
	case c.cause == nil:
		c.made, c.cancel = context.WithCancelCause(c.Context)
	default:
		c.made, c.cancel = context.WithCancelCause(context.WithoutCancel(c.Context))
		c.cancel(c.cause)
	}
	return c.made
}

func (c *leaseContext) Done() <-chan struct{} { return c.materialize().Done() }
func (c *leaseContext) Value(key any) any     { return c.materialize().Value(key) }
func (c *leaseContext) String() string        { return "mq.Message.Context" }

func (c *leaseContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.made != nil:
		return c.made.Err()
	case c.cause != nil:
		return context.Canceled
	}
	return c.Context.Err()
}
