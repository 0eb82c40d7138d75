package mq

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file turns a handler's result into a verdict, and queues that for the share session's next request.
//
// A lease is a fetched message whose lock the receiver holds, and a verdict is its acknowledgement to the broker:
//
//	the handler                       verdict                         the delivery counts
//	returns nil                       Accept                          yes
//	fails                             Release, with a backoff (Wait)  yes
//	returns Reject                    Reject                          yes
//	returns Postpone                  Release, with its Wait          no (Untouched)
//	fails because the receiver stops  Release                         no (Untouched)
//
// A message is given up after a number of deliveries that count. Wait and Untouched are in the share.Remark, vivarium's
// extension of an acknowledgement.

// verdict is a pending acknowledgement of the offsets from offset to lastOffset.
type verdict struct {
	leaseKey
	lastOffset int64
	kind       int8 // share.Accept, Release, Reject, Renew, or Gap for an offset without a record
	mayWait    bool // an accept that may be held back, to share a request with later ones
	lock       share.Lock
	share.Remark
	renewedLease *lease // set if the verdict only renews this lease's lock
	// failedLease and failure are set for a failure that uses up a delivery.
	failedLease *lease
	failure     error
	// result is set if a call of Settle waits for the outcome. ctx is the message's context, which that call may be
	// using, so ctx ends only after the result is sent.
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

// settleWaitsFor reports whether Settle waits for one of the verdicts.
func settleWaitsFor(verdicts []verdict) bool {
	return slices.ContainsFunc(verdicts, func(v verdict) bool { return v.result != nil })
}

func hasRenewal(verdicts []verdict) bool {
	return slices.ContainsFunc(verdicts, func(v verdict) bool { return v.renewedLease != nil })
}

// settle queues the verdict for a handler's result; failure is nil for a success. If result is not nil, a call of
// Settle waits there for the broker's response, so the verdict is sent at once. Otherwise it may be batched with
// others.
func (l *lease) settle(failure error, result chan<- error) {
	r := l.member.r
	settleWaits := result != nil
	v := l.verdictOf(failure)
	v.result = result
	v.ctx = &l.ctx
	if failure != nil && l.message.replyTo != "" && l.givenUp(&v) {
		l.sendRejection(&v) // the message is a request, whose sender waits for a reply
	}
	if v.Untouched && v.Wait == 0 && r.handlersCancelled() {
		l.logInterrupted()
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case l.state == leaseLost:
		r.loseVerdict(&v, nil)
	case l.state != leaseHandedOut:
		if settleWaits {
			result <- errors.New("mq: the message has its verdict already")
		}
	case failure != nil:
		l.failLocked(v, postponed(failure))
	default:
		v.mayWait = l.acceptMayWait && !settleWaits
		l.queueVerdictLocked(v)
	}

	// To batch verdicts, the session may linger (send nothing) or hold accepts (only fetch), and is then not woken.
	// But a failure or a call of Settle must not wait. See queue_verdict_batching.go.
	if settleWaits || failure != nil {
		l.session.endLingerLocked()
	}
	if settleWaits {
		l.session.sendLocked()
	} else if l.session.lingerTimer == nil && !l.session.holdsAcceptsLocked() {
		wake.Up(l.session.wake) // the handler moves on to the next message, whose verdict may share the request
	}
}

// settleAsync is settle for a caller that does not wait for the broker's response.
func (l *lease) settleAsync(failure error) { l.settle(failure, nil) }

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

	if postponed(failure) || r.causedByStop(failure, reject) {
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

// jitter shortens the backoff of a job by up to a fifth, so that jobs that have failed together come back apart.
func (q *Queue) jitter(backoff time.Duration) time.Duration {
	if !q.cfg.jobQueue {
		return backoff
	}
	return backoff - time.Duration(q.c.random.int64N(int64(backoff/5)+1))
}

// causedByStop reports whether a stop of the receiver may have caused a failure, which then uses up no delivery.
func (r *receiver) causedByStop(failure error, reject bool) bool {
	if !reject && (r.handlersCancelled() || r.stopped()) {
		return true // any ordinary failure during a stop
	}

	// A Reject stands, unless it wraps the error with which the stop has cancelled the handler.
	if !r.handlersCancelled() {
		return false
	}
	stopErrs := []error{context.Canceled, ErrClosed, r.callerCtx.Err(), context.Cause(r.callerCtx)}
	return slices.ContainsFunc(stopErrs, func(stop error) bool { return errors.Is(failure, stop) })
}

// givenUp reports whether the verdict ends the message's deliveries: it rejects the message, or fails the last
// delivery.
func (l *lease) givenUp(v *verdict) bool {
	most := int(l.member.r.deliveriesMax.Load())
	lastDelivery := most > 0 && l.deliveries >= most
	return v.kind == share.Reject || (!v.Untouched && lastDelivery)
}

// failLocked queues a verdict other than an acceptance. In three cases it makes up for what the broker cannot do:
//
//  1. Apache Kafka cannot postpone. The receiver fails, and releases the message.
//  2. Kafka and earlier releases do not report a missing dead-letter topic, so the client declares that topic again
//     whenever it gives a message up.
//  3. Kafka cannot delay a redelivery, and earlier releases cannot delay an uncounted one. The client keeps the lock
//     during the wait, and lease.tickLocked then releases the message.
func (l *lease) failLocked(v verdict, postponed bool) {
	r := l.member.r
	if postponed && l.crashes.Count() >= share.CrashesToWait { // a wait tells the broker that the handler has returned
		v.Wait = max(v.Wait, 1)
	}

	olderBroker := !l.session.sendsNotices // Kafka or an earlier release, whose responses lack a share.Notice
	// An orphaned lease has left its session to wait for a new leader, so olderBroker says nothing about it.
	clientMustWait := !r.onVivarium || (v.Untouched && olderBroker && !l.orphaned)
	switch {
	case postponed && !r.onVivarium: // 1
		v.finish(unsupported("Postpone"))
		r.failLocked(unsupported("Postpone"))
		l.queueVerdictLocked(verdict{kind: share.Release})
	case l.givenUp(&v): // 2
		l.queueVerdictLocked(v)
		if olderBroker {
			r.declareLettersAgain()
		}
	case v.Wait > 0 && clientMustWait: // 3
		if v.failedLease != nil {
			l.logFailureLocked(&v)
		}
		l.setStateLocked(leaseBackoff)
		l.retryAt = l.member.r.q.c.running().Now().Add(v.waitDuration())
		l.bodyReturned = false // true would end the lock's renewals, as after the body of a loop over Queue.Messages
		l.releaseUncounted = v.Untouched
		v.finish(nil)
		l.ctx.end(nil)
	default:
		l.queueVerdictLocked(v)
	}
}

// giveBackLocked releases a message that no handler has, for redelivery at once. That uses up no delivery.
// Surplus tells the broker that no handler has seen the message.
func (l *lease) giveBackLocked() {
	l.queueVerdictLocked(verdict{kind: share.Release, Remark: share.Remark{Untouched: true, Surplus: l.state == leaseFetched}})
}

// address returns v with the lease's partition, offset and lock filled in.
func (l *lease) address(v verdict) verdict {
	v.leaseKey = l.leaseKey
	v.lastOffset = l.offset
	v.lock = l.lock
	return v
}

// queueVerdictLocked ends the lease with a verdict, which its session sends. The verdict of an orphaned lease waits in
// the member's orphans until the new leader has granted the lock again.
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
