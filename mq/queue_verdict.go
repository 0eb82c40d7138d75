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

// This file turns a handler's result into a verdict, and decides when the share session sends it.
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
// Wait and Untouched are in the share.Remark, an extension that Apache Kafka lacks. Earlier releases of vivarium cannot
// combine the two. The client recognizes a current broker by another extension in its responses (sendsNotices).
//
// lease.settle builds the verdict, and appends it to the list of the lease's session, for that session's next request.
// Two cases differ:
//
//   - After a change of leader, a lease is "orphaned" until the new leader has granted its lock again. Its verdict
//     waits in the member's orphans meanwhile.
//   - During an "isolation", the receiver runs only one message, a suspect that may have crashed a process before.
//     Verdicts are then never held back.

// verdict is a pending acknowledgement of the offsets from offset to lastOffset.
type verdict struct {
	leaseKey
	lastOffset int64
	kind       int8 // share.Accept, Release, Reject, Renew or Gap
	mayWait    bool // an accept that may be held back, to share a request with later ones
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

// causedByStop reports whether a stop of the receiver may have caused a failure, which then uses up no delivery. That
// holds for any failure during a stop, but for a Reject only if it wraps the error that the stop has given the handler.
func (r *receiver) causedByStop(failure error, reject bool) bool {
	if !reject && (r.handlersCancelled() || r.stopped()) {
		return true
	}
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
		// Keep the lock during the wait, because the broker would redeliver a released message at once.
		l.setStateLocked(leaseBackoff)
		l.retryAt = l.member.r.q.c.running().Now().Add(v.waitDuration())
		l.bodyReturned = false // so that the session renews the lock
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

// queueVerdictLocked ends the lease with a verdict. The session sends it, or for an orphaned lease the session that
// reclaims the lock.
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

// verdictBatching lets a session send the verdicts of quick handlers together, since each request with verdicts costs
// the broker a disk sync. There are two ways:
//
//	the queue        the session                            until
//	has a backlog    lingers: it sends no request at all    the fetched messages are handled, or lingerTimer fires
//	is nearly empty  holds accepts back, but still fetches  acceptDelay has passed since it sent verdicts
//
// A failure or a call of Settle ends either wait.
type verdictBatching struct {
	lingerTimer   *time.Timer   // nil unless the session lingers
	acceptDelay   time.Duration // how long accepts may be held, as the broker said with the last messages
	inAcceptDelay bool          // verdicts were sent less than acceptDelay ago
}

// lingerLocked may begin to linger after a full fetch, whose duration is took. Suppose that a fetch of 100 messages
// took 5 ms, and the handlers need 1 ms for all of them. If the first verdict were sent at once, the next fetch would
// wait for its sync, and then for a second sync for the other 99. Waiting 1 ms puts all verdicts into that fetch.
//
// The session lingers for no longer than took, which is how long the 99 would have waited behind the first request.
func (s *shareSession) lingerLocked(took time.Duration) {
	wait := s.r.pace.Gather(took.Microseconds()) // 0 unless the handlers are quicker than the fetch
	neverLingers := s.r.q.cfg.InFlightMax > 0 || !s.r.onVivarium || s.r.isolation.active
	if wait == 0 || neverLingers || settleWaitsFor(s.verdicts) {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(time.Duration(wait)*time.Microsecond, func() {
		s.r.mu.Lock()
		defer s.r.mu.Unlock()
		if s.lingerTimer == timer {
			s.lingerTimer = nil
			wake.Up(s.wake)
		}
	})
	s.lingerTimer = timer
}

// endLingerLocked lets the session send again.
func (s *shareSession) endLingerLocked() {
	if s.lingerTimer != nil {
		s.lingerTimer.Stop()
		s.lingerTimer = nil
	}
}

// heldVerdictsMax bounds the verdicts that holdsAcceptsLocked holds back, since it looks at all of them each time.
const heldVerdictsMax = 64

// holdsAcceptsLocked reports whether the session has verdicts, and holds them back while it goes on fetching. When
// quick handlers keep up with the senders, each accept would otherwise cost a sync, which competes with the senders'
// syncs. Only the broker knows whether other messages could wait for an accept, so it grants the delay with each fetch
// (share.Partition.AcceptDelay). Any verdict that may not wait takes the others along.
func (s *shareSession) holdsAcceptsLocked() bool {
	if !s.inAcceptDelay || len(s.verdicts) == 0 || len(s.verdicts) > heldVerdictsMax {
		return false
	}
	r := s.r
	keepsUp := !s.expectsBacklog() && r.prefetchLimitLocked() > 0
	// A crash repeats the messages whose accepts were held, and these receivers must keep such repeats few.
	limitsRepeats := r.q.cfg.InFlightMax > 0 || r.q.cfg.IgnoreSuspects || r.isolation.active
	if !keepsUp || limitsRepeats || r.stopped() {
		return false
	}
	return !slices.ContainsFunc(s.verdicts, func(v verdict) bool { return !v.mayWait })
}

// beginAcceptDelayLocked starts the period in which accepts are held back. It runs when verdicts are sent, so the
// first accept after a quiet time is sent at once.
func (s *shareSession) beginAcceptDelayLocked() {
	if s.inAcceptDelay || s.acceptDelay == 0 {
		return
	}
	s.inAcceptDelay = true
	time.AfterFunc(s.acceptDelay, func() {
		s.r.mu.Lock()
		defer s.r.mu.Unlock()
		s.inAcceptDelay = false
		wake.Up(s.wake)
	})
}
