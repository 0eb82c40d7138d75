package recipes

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/zk"
)

// A slot is wasted if its caller gives up after the reservation. So a process reserves a slot only if a waiter's
// deadline allows it, and only shortly before the slot begins, since callers are also cancelled without notice. How
// shortly depends on how long the process has waited, which makes processes take turns.

const (
	// reservationSpan bounds the slots that one write reserves, unless a single slot is longer.
	reservationSpan = 100 * time.Millisecond
	// latenessMin is the delay of a response that is tolerated however short the interval is.
	latenessMin = 50 * time.Millisecond
	// leadDivisor says that a process reserves a slot when a tenth of its wait remains. A smaller share would waste
	// fewer slots, but competing processes would read the znode more often.
	leadDivisor = 10
	// timerSlack is how late a timer may fire.
	timerSlack = 2 * time.Millisecond
	// attemptTimeout bounds an attempt to reserve, so that a queue that becomes empty is freed during an outage too.
	attemptTimeout = 10 * time.Second
)

// slotQueues holds a SharedSession's callers of RateLimiter.Wait. The zero value is ready to use.
type slotQueues struct {
	clock leaderClock

	mu     sync.Mutex // also guards the waiters of each queue
	byPath map[string]*slotQueue
}

// slotQueue is the wait queue of one path. Its goroutine, serve, reserves slots for the waiters.
type slotQueue struct {
	all     *slotQueues
	session *SharedSession
	path    string
	waiters []*slotWaiter // in the order of arrival
	changed chan struct{} // capacity 1: a waiter has joined or left

	// serve owns these.
	waitingSince time.Time // when the queue was created, or had its last slot
	nextFree     time.Time // no slot is free earlier; other processes may have reserved more since
}

// slotWaiter is one call of Wait.
type slotWaiter struct {
	ctx      context.Context
	interval time.Duration
	acl      []zk.ACL
	result   chan error // capacity 1
}

// join appends a waiter to the queue of path, and starts that queue if necessary.
func (all *slotQueues) join(session *SharedSession, path string, w *slotWaiter) *slotQueue {
	all.mu.Lock()
	defer all.mu.Unlock()
	q := all.byPath[path]
	if q == nil {
		now := time.Now()
		q = &slotQueue{all: all, session: session, path: path, changed: make(chan struct{}, 1), waitingSince: now, nextFree: now}
		if all.byPath == nil {
			all.byPath = make(map[string]*slotQueue)
		}
		all.byPath[path] = q
		go q.serve(session.lifetime)
	}

	q.waiters = append(q.waiters, w)
	wake.Up(q.changed)
	return q
}

func (q *slotQueue) leave(w *slotWaiter) {
	q.all.mu.Lock()
	defer q.all.mu.Unlock()
	if i := slices.Index(q.waiters, w); i >= 0 {
		q.waiters = slices.Delete(q.waiters, i, i+1)
	}
	wake.Up(q.changed)
}

// serve reserves slots and hands them out, until the queue is empty. It has one reservation at a time. It uses no
// caller's context, so a caller that gives up does not interrupt a write that the next caller can use.
func (q *slotQueue) serve(ctx context.Context) {
	for q.awaitTurn(ctx) {
		var start time.Time
		var slots []time.Duration
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := q.session.repeat(attempt, func(c *zk.Client) (err error) {
			start, slots, err = q.tryReserve(attempt, c)
			return err
		})
		interrupted := attempt.Err() != nil
		cancel()

		if err != nil && !interrupted {
			q.failAll(err)
		}
		if len(slots) > 0 {
			q.handOut(ctx, start, slots)
		}
	}
}

// awaitTurn waits until it is time to reserve the next free slot, and a waiter can use that slot. If the queue becomes
// empty, awaitTurn frees it and returns false.
func (q *slotQueue) awaitTurn(ctx context.Context) bool {
	for !q.freeIfEmpty() {
		if ctx.Err() != nil {
			q.failAll(zk.ErrClosed)
			continue
		}

		var turn <-chan time.Time
		if len(q.wantedSlots(0)) > 0 {
			wait := q.untilTurn()
			if wait <= 0 {
				return true
			}
			turn = time.After(wait)
		}
		select {
		case <-turn:
		case <-q.changed:
		case <-ctx.Done():
		}
	}
	return false
}

// untilTurn returns the time until the next free slot may be reserved. The lead allows for a read and a write.
func (q *slotQueue) untilTurn() time.Duration {
	lead := q.nextFree.Sub(q.waitingSince)/leadDivisor + 2*q.all.clock.latest().roundTrip + timerSlack
	return time.Until(q.nextFree) - lead.Truncate(time.Millisecond) // an mtime has no finer resolution
}

// wantedSlots returns the lengths of the next slots, one for each waiter whose deadline is after that slot's start.
// Their sum is at most spanMax, unless there is only one.
func (q *slotQueue) wantedSlots(spanMax time.Duration) (slots []time.Duration) {
	start := time.Now()
	if q.nextFree.After(start) {
		start = q.nextFree
	}

	q.all.mu.Lock()
	defer q.all.mu.Unlock()
	var span time.Duration
	for _, w := range q.waiters {
		if len(slots) > 0 && w.interval > spanMax-span {
			break
		}
		deadline, hasDeadline := w.ctx.Deadline()
		if !hasDeadline || deadline.After(start.Add(span)) {
			slots = append(slots, w.interval)
			span += w.interval
		}
	}
	return slots
}

// tryReserve reads the znode, and reserves slots if it is still this queue's turn. If it returns no slots, the caller
// must await its turn again. A write with an unknown outcome can only waste slots, so tryReserve is safe to repeat.
func (q *slotQueue) tryReserve(ctx context.Context, c *zk.Client) (start time.Time, slots []time.Duration, _ error) {
	znode, err := readLimiterZnode(ctx, c, q.path)
	if errors.Is(err, zk.ErrNoNode) {
		return start, nil, q.createZnode(ctx, c)
	}
	if err != nil {
		return start, nil, err
	}

	// If the leader's time is unknown, the write reserves no slot, and only reads the leader's clock.
	nextFree, known := q.all.clock.latest().localTime(znode.mtime, znode.backlog)
	if known {
		q.nextFree = nextFree
		slots = q.wantedSlots(reservationSpan)
		if len(slots) == 0 || q.untilTurn() > 0 {
			return start, nil, nil
		}
	}
	var span time.Duration
	for _, slot := range slots {
		span += slot
	}

	usualRoundTrip := q.all.clock.latest().roundTrip
	start, reading, err := znode.reserve(ctx, c, span)
	if errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNoNode) {
		return start, nil, nil // another client has changed the znode since the read
	}
	if err != nil {
		return start, nil, err
	}
	q.all.clock.record(reading)
	q.nextFree = start.Add(span)

	// The start counts from the response, so a late response would move the slots into those of another process. If
	// all responses are slow, they shift all slots alike.
	if len(slots) == 0 || reading.roundTrip > max(slots[0]/2, latenessMin)+2*usualRoundTrip {
		return start, nil, nil
	}
	return start, slots, nil
}

// createZnode creates the limiter's znode with the ACL of the first waiter, if there still is one.
func (q *slotQueue) createZnode(ctx context.Context, c *zk.Client) error {
	q.all.mu.Lock()
	if len(q.waiters) == 0 {
		q.all.mu.Unlock()
		return nil
	}
	acl := q.waiters[0].acl
	q.all.mu.Unlock()
	return ensurePath(ctx, c, q.path, acl)
}

// handOut lets one waiter pass at the start of each slot.
func (q *slotQueue) handOut(ctx context.Context, start time.Time, slots []time.Duration) {
	for _, slot := range slots {
		if retry.Sleep(ctx, time.Until(start)) != nil {
			return
		}
		q.passFirst(slot)
		start = start.Add(slot)
	}
	q.waitingSince = time.Now()
}

// passFirst gives a slot to the first waiter that can use it, who need not be the one for whom it was reserved.
func (q *slotQueue) passFirst(slot time.Duration) {
	q.all.mu.Lock()
	defer q.all.mu.Unlock()
	i := slices.IndexFunc(q.waiters, func(w *slotWaiter) bool { return w.interval <= slot && w.ctx.Err() == nil })
	if i >= 0 {
		q.waiters[i].result <- nil
		q.waiters = slices.Delete(q.waiters, i, i+1)
	}
}

func (q *slotQueue) failAll(err error) {
	q.all.mu.Lock()
	defer q.all.mu.Unlock()
	for _, w := range q.waiters {
		w.result <- err
	}
	q.waiters = nil
}

// freeIfEmpty removes an empty queue from its SharedSession, and reports whether it has. serve must then end.
func (q *slotQueue) freeIfEmpty() bool {
	q.all.mu.Lock()
	defer q.all.mu.Unlock()
	if len(q.waiters) > 0 {
		return false
	}
	delete(q.all.byPath, q.path)
	return true
}
