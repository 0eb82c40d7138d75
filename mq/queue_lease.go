package mq

import (
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/share"
)

type leaseState uint8

const (
	leaseFetched leaseState = iota
	leaseHanded             // to the program
	leaseResting            // it has failed, and Apache Kafka would deliver it again at once: its lock is kept until its wait is over
	leaseJudged
	leaseLost
)

type leaseKey struct {
	share.Part
	offset int64
}

// lease is a message whose lock a session holds.
type lease struct {
	message Message // the program's, once handed out
	leaseKey
	s          *shareSession
	deliveries int
	state      leaseState
	// locked is when the broker has given or renewed the lock, about; rested is when leaseResting ends.
	locked, rested time.Time
	renewing       bool
	unattended     bool // the loop's body has ended, and the lock is not renewed
	ctx            leaseContext
}

// verdict is an acknowledgement on its way, for the offsets up to last.
type verdict struct {
	leaseKey
	last int64
	kind int8
	share.Remark
	renews *lease
	// result is set if Settle waits. The message's context then ends behind the result, since Settle may have been given it.
	result chan<- error
	ctx    *leaseContext
}

func (v *verdict) finish(err error) {
	if v.result != nil {
		v.result <- err
		v.ctx.end(err)
	}
}

// beginLocked says whether a fetched message is still to be handed out, and makes it ready for that.
func (l *lease) beginLocked() bool {
	m := &l.message
	switch {
	case l.state != leaseFetched:
	case l.overdue(time.Now()):
		l.loseLocked()
	case m.TTL > 0 && time.Since(m.Timestamp) > m.TTL:
		l.judgeLocked(verdict{kind: share.Reject, Remark: share.Remark{Reason: share.Expired.Message()}})
	default:
		l.state = leaseHanded
		l.ctx.Context = l.s.r.ctx
		return true
	}
	signal(l.s.wake)
	return false
}

// overdue says that the lock is about to run out. The margin has the handler told before another one gets the message.
func (l *lease) overdue(now time.Time) bool {
	return now.Sub(l.locked) > l.s.lock-l.s.lock/20-sessionTick
}

// settle takes a handler's result. What becomes of it is sent to result, unless that is nil.
func (l *lease) settle(failure error, result chan<- error) {
	r := l.s.r
	v, wait := l.verdictOf(failure)
	v.result, v.ctx = result, &l.ctx
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case l.state == leaseLost:
		v.finish(ErrLockLost)
	case l.state != leaseHanded:
		if result != nil {
			result <- errors.New("mq: the message has its verdict already")
		}
	case wait > 0 && !r.ours && l.deliveries != r.deliveriesMax:
		l.state, l.rested, l.unattended = leaseResting, time.Now().Add(wait), false
		l.s.resting++
		v.finish(nil)
		l.ctx.end(nil)
	default:
		l.judgeLocked(v)
	}
	if result != nil {
		l.s.sendLocked()
	} else { // the handler has the next message to see to, and its verdict may go along
		signal(l.s.wake)
	}
}

func (l *lease) verdictOf(failure error) (v verdict, wait time.Duration) {
	r, q := l.s.r, l.s.r.q
	if failure == nil {
		return verdict{kind: share.Accept}, 0
	}
	if ended := r.ctx.Err(); ended != nil && (errors.Is(failure, ended) || errors.Is(failure, ErrClosed)) {
		return verdict{kind: share.Release, Remark: share.Remark{Untouched: true}}, 0
	}
	reject, wait := judge(failure, l.deliveries, q.cfg.RetryBackoff, q.cfg.RetryBackoffMax)
	v = verdict{kind: share.Release, Remark: share.Remark{Wait: millisUp(wait), Reason: reasonOf(failure)}}
	if reject {
		v.kind = share.Reject
	}
	if reject || l.deliveries == r.deliveriesMax {
		q.c.cfg.Logger.Warn("a message is given up", "queue", q.cfg.Name, "message", l.String(), "deliveries", l.deliveries, "err", failure)
	}
	return v, wait
}

func (l *lease) String() string {
	return fmt.Sprintf("%s at offset %d", TopicPartition{l.s.m.topic, l.Index}, l.offset)
}

func (l *lease) judgeLocked(v verdict) {
	v.leaseKey, v.last = l.leaseKey, l.offset
	l.s.verdicts = append(l.s.verdicts, v)
	if l.endLocked(leaseJudged); v.result == nil {
		l.ctx.end(nil)
	}
}

func (l *lease) loseLocked() {
	if r := l.s.r; l.state == leaseHanded && l.unattended {
		r.forgotten = append(r.forgotten, &OpError{Op: "settle", Subject: l.String(), Detail: "Settle was not called in time", Err: ErrLockLost})
		r.changed.Signal()
	}
	l.endLocked(leaseLost)
	l.ctx.end(ErrLockLost)
}

func (l *lease) endLocked(state leaseState) {
	l.s.resting -= btoi(l.state == leaseResting)
	l.state = state
	delete(l.s.held, l.leaseKey)
}

// tickLocked does what is due.
func (l *lease) tickLocked(now time.Time) {
	switch {
	case l.overdue(now):
		l.loseLocked()
	case l.state == leaseResting && !now.Before(l.rested):
		l.judgeLocked(verdict{kind: share.Release})
	case l.renewing || l.unattended || now.Sub(l.locked) < l.s.lock/3:
	case l.state == leaseFetched && l.s.r.ours:
		// Handlers that hang must not keep it from other receivers for ever.
		l.s.r.stalled = true
		l.judgeLocked(verdict{kind: share.Release, Remark: share.Remark{Untouched: true}})
	default:
		l.renewing = true
		l.s.verdicts = append(l.s.verdicts, verdict{leaseKey: l.leaseKey, last: l.offset, kind: share.Renew, renews: l})
	}
}
