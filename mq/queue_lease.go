package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A broker locks each message that it delivers, and redelivers the message when the lock expires. A lease tracks one
// such lock in the client, so that a handler's context ends before the lock expires. Its state only advances:
//
//  1. leaseFetched: the message waits for a handler.
//  2. leaseHandedOut: the application has the message. The session renews the lock before a third of it is over.
//  3. leaseBackoff: the client waits out a retry's delay, for a broker that cannot do so itself.
//  4. leaseSettled: a verdict (accept, release or reject) is queued for the broker. Or leaseLost: the lock is gone.
//
// A lease belongs to a session with one broker, and that to a member of the share group. From there, l.member.r is the
// receiver, r.q its Queue, and q.c the Client. Methods whose names end in Locked need the receiver's mutex.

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
	lock       share.Lock    // identifies the delivery to a new leader
	id         string        // Message.ID, for the log
	deliveries int
	crashes    share.Crashes

	// In its first three states the lease is in session.leases, unless it is orphaned.
	state    leaseState
	orphaned bool  // it waits for a leader to grant the lock again, which is to reclaim it (queue_reclaim.go)
	size     int32 // its bytes in a gateway's prefetch limit, Client.unforwardedBytes, while in leaseFetched

	lockedAt    time.Time // roughly when the broker granted or renewed the lock
	retryAt     time.Time // when leaseBackoff ends
	handedOutAt time.Time

	// What the broker has said:
	retry         bool // the message was released before, and comes again after a wait
	lastTry       bool // it is the one last try that the client runs (queue_last_try.go)
	cancelled     bool // somebody has cancelled the message, so the broker finishes it whatever its verdict
	acceptMayWait bool // the accept may be held back, and sent with later verdicts

	// What has happened in the client:
	renewalPending   bool // a renewal is queued or in flight
	waitedAtLastTick bool // leaseFetched: the message has waited since the session's last tick
	chargeEnded      bool // leaseHandedOut: it has run for long, and is no longer in the member's balance
	bodyReturned     bool // leaseHandedOut: the body of the program's loop over Queue.Messages has returned
	releaseUncounted bool // leaseBackoff: the release at retryAt uses up no delivery

	ctx leaseContext // the handler's
}

// handOutLocked prepares a fetched message for its handler, or reports false if it must no longer be handed
// out.
func (l *lease) handOutLocked() bool {
	r := l.member.r
	l.id = l.message.ID
	now := r.q.c.running().Now()
	if l.state == leaseFetched {
		l.endIfExpiredLocked(now)
	}
	if l.state != leaseFetched {
		wake.Up(l.session.wake)
		return false
	}

	l.setStateLocked(leaseHandedOut)
	l.handedOutAt = now
	l.ctx.Context = r.ctx
	if r.q.cfg.HandlerTimeout > 0 {
		l.limitTime()
	}
	if l.lastTry {
		l.logLastTry()
	}
	return true
}

// endIfExpiredLocked ends the lease of a fetched message if its lock or its time to live has run out.
func (l *lease) endIfExpiredLocked(now time.Time) {
	if l.aboutToExpire(now) {
		l.loseLocked()
		return
	}
	if !l.session.clockLocked().expired(&l.message) { // the time to live counts by the broker's clock
		return
	}
	v := verdict{kind: share.Reject, Remark: share.Remark{Reason: share.Expired.Message()}}
	if !l.message.expiresQuietly { // the sender may ask that an expiry is not logged as a failure
		v.failedLease = l
		v.failure = errExpired
	}
	l.queueVerdictLocked(v)
}

var (
	errHandlerTimeout = fmt.Errorf("QueueConfig.HandlerTimeout has passed: %w", context.DeadlineExceeded)
	errExpired        = errors.New(share.ReasonExpired)
	errUnsettled      = errors.New("Settle was not called in time")
)

// abandonAfter returns how long after its start a handler with a time limit is abandoned.
func (q *Queue) abandonAfter() time.Duration {
	return min(q.cfg.HandlerTimeout, math.MaxInt64-handlerGrace) + handlerGrace // min prevents an overflow
}

// limitTime applies QueueConfig.HandlerTimeout to a message that is about to be handed out.
func (l *lease) limitTime() {
	r := l.member.r
	ctx, cancel := r.q.c.running().WithTimeoutCause(r.ctx, r.q.cfg.HandlerTimeout, errHandlerTimeout)
	l.ctx.Context = ctx
	overrun := r.q.c.running().AfterFunc(r.q.abandonAfter(), func() {
		r.q.c.cfg.Logger.Error("a handler ignores its context beyond QueueConfig.HandlerTimeout", l.attrs("cure", cureIgnoredContext)...)
		l.settleAsync(errHandlerTimeout) // fails the delivery in the handler's place
		r.mu.Lock()
		defer r.mu.Unlock()
		if l.state == leaseSettled { // so that the handler's own, late Settle gets ErrLockLost
			l.state = leaseLost
		}
	})
	l.ctx.stopTimers = func() {
		overrun.Stop()
		cancel()
	}
}

// aboutToExpire reports whether the lock is about to expire. The margin lets the handler know before any redelivery.
func (l *lease) aboutToExpire(now time.Time) bool {
	margin := l.session.lockDuration/20 + sessionTick
	return now.Sub(l.lockedAt) > l.session.lockDuration-margin
}

func (l *lease) String() string {
	return fmt.Sprintf("%s at offset %d", TopicPartition{l.member.topic, l.Index}, l.offset)
}

// keptAlive reports whether the session renews the lock. It does until the loop body of Messages has returned. With
// QueueConfig.Credit it goes on, because the program may settle the message later. A cancelled message is the
// exception: its context has ended, so the program need never settle it.
func (l *lease) keptAlive() bool {
	return !l.bodyReturned || (l.member.r.q.cfg.Credit > 0 && !l.cancelled)
}

// leftUnsettled reports whether the loop of Messages has moved on without a Settle, so that the lock is running out.
func (l *lease) leftUnsettled() bool { return l.state == leaseHandedOut && !l.keptAlive() }

// loseLocked records that the lock is gone, and ends the handler's context with ErrLockLost.
func (l *lease) loseLocked() {
	r := l.member.r
	if l.leftUnsettled() && !l.cancelled { // the loop of Messages gets an error
		r.unsettledErrs = append(r.unsettledErrs, &OpError{Op: "settle", Subject: l.String(), Detail: errUnsettled.Error(), Err: ErrLockLost})
		r.wakeHandlers.Signal()
	}
	l.endLocked(leaseLost)
	l.ctx.end(ErrLockLost)
}

// endLocked moves the lease to leaseSettled or leaseLost, and removes it from its session.
func (l *lease) endLocked(state leaseState) {
	l.setStateLocked(state)
	l.endLastTryLocked()
	if l.orphaned {
		return
	}
	delete(l.session.leases, l.leaseKey)
	if len(l.session.leases) == 0 {
		l.session.endLingerLocked() // no further verdict can come, so stop holding verdicts back
	}
}

// setStateLocked changes the lease's state, and the counts of leases by state.
func (l *lease) setStateLocked(state leaseState) {
	if l.state == leaseHandedOut && l.member.r.atUnsettledLimitLocked() { // the loop of Messages waits for a lease to end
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
		s.r.handedOut += n
		if !l.chargeEnded {
			s.member.balance.Running(l.retry, n) // counts running retries and new messages apart
		}
	case leaseBackoff:
		s.backingOff += n
	}
}

// tickLocked expires, releases or renews the lock when that is due.
func (l *lease) tickLocked(now time.Time) {
	l.endChargeLocked(now)
	switch {
	case l.aboutToExpire(now):
		l.expireLocked(now)
	case l.state == leaseBackoff && !now.Before(l.retryAt):
		l.queueVerdictLocked(verdict{kind: share.Release, Remark: share.Remark{Untouched: l.releaseUncounted}})
	case l.state == leaseFetched && l.member.r.onVivarium && now.Sub(l.lockedAt) >= min(l.session.lockDuration/3, fetchedWaitMax):
		// Stuck handlers must not keep the message from other receivers forever. It is not given back to Apache Kafka,
		// which would count that as a delivery.
		l.member.r.handlersStalled = true // stops fetching until a handler is free
		l.giveBackLocked()
	case !l.renewalPending && l.keptAlive() && now.Sub(l.lockedAt) >= l.renewPeriod():
		l.renewLocked(share.Remark{})
	}
}

// expireLocked ends a lease whose lock is about to expire. If the application has failed to call Settle, it also
// reports a failure: the broker would take the expiry for a crash, and not count the delivery.
func (l *lease) expireLocked(now time.Time) {
	neverSettled := l.leftUnsettled()
	lockTimeLeft := l.session.lockDuration - now.Sub(l.lockedAt)
	l.loseLocked()
	currentBroker := l.session.sendsNotices // neither Apache Kafka nor an earlier release
	if neverSettled && currentBroker && lockTimeLeft > 0 {
		// With this Wait, the message comes again when its lock would have expired.
		remark := share.Remark{Wait: millisUp(lockTimeLeft), Reason: errUnsettled.Error()}
		release := verdict{kind: share.Release, Remark: remark, failedLease: l, failure: errUnsettled}
		l.session.verdicts = append(l.session.verdicts, l.address(release))
	}
}

// renewLocked queues a renewal, which travels as a kind of verdict. No other renewal may be under way.
func (l *lease) renewLocked(remark share.Remark) {
	l.renewalPending = true
	l.session.verdicts = append(l.session.verdicts, l.address(verdict{kind: share.Renew, Remark: remark, renewedLease: l}))
}

// renewPeriod returns after how long the lock is renewed. A running job renews often, to learn of a new leader in time
// to reclaim its lock. A durable lock needs no such haste, since the new leader reserves it until it expires.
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
	stopTimers      func() // of a time limit; may be nil

	mu     sync.Mutex
	cause  error           // set by end, unless the parent ended first
	made   context.Context // the real context; nil until materialize
	cancel context.CancelCauseFunc
}

// end ends the context, and stops the timers of limitTime.
func (c *leaseContext) end(cause error) {
	c.interrupt(cause)
	if c.stopTimers != nil {
		c.stopTimers()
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

// materialize returns the real context, which it makes at the first call.
func (c *leaseContext) materialize() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.made != nil {
		return c.made
	}
	if c.cause == nil {
		c.made, c.cancel = context.WithCancelCause(c.Context)
		return c.made
	}
	// The lease ended first, so a later end of the parent must not replace its cause.
	c.made, c.cancel = context.WithCancelCause(context.WithoutCancel(c.Context))
	c.cancel(c.cause)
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
