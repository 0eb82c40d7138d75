package exchange

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file implements AMQP's basic.get, which takes one message (takeOne) and says how many are left (readyAfterGet).
//
// Both are simple for an exclusive queue, which lives in its gateway's memory. Any other queue is stored as one topic
// for each priority level, created with one partition. The gateway reads those through sources: each is a receiver in
// the queue's share group, and serves either the consumers or the Gets of one user. A source may have fetched more
// messages than it can hand out, and soon gives this surplus back.

// Get takes one message, if one is ready, and passes it to deliver with the number of messages that are left. Like the
// methods of a Handler, deliver runs with the backend's mutex held.
func (ch *Channel) Get(ctx context.Context, name string, noAck bool, deliver func(d Delivery, left int)) (found bool, _ error) {
	c, b := ch.c, ch.c.b // the connection, and the gateway's backend

	err := c.do(ctx, func(ctx context.Context) error { // runs after the client's earlier publications and acks
		q, err := ch.useQueue(ctx, name, mq.ACLRead)
		if err != nil {
			return err
		}
		taken, err := ch.takeOne(ctx, q, noAck)
		if len(taken) == 0 {
			return err
		}
		left, err := q.readyAfterGet(ctx, taken[0])
		b.mu.Lock()
		defer b.mu.Unlock()
		if err != nil || ch.stopped {
			taken[0].s.giveBackLocked(taken, c) // s is the message's source
			return cmp.Or(err, error(errStopped))
		}
		found = true
		deliver(ch.newDeliveryLocked(taken[0], nil, noAck), left)
		return nil
	})
	return found, err
}

// takeOne returns the queue's next message, or no item if the queue is empty.
func (ch *Channel) takeOne(ctx context.Context, q *queue, noAck bool) ([]*item, error) {
	c, b := ch.c, ch.c.b
	b.mu.Lock()
	full := c.atUnackedLimitLocked()
	throttle := time.Until(c.user.consumeThrottledUntil)
	b.mu.Unlock()

	if full && !noAck && !q.exclusive() {
		return nil, Refuse(PreconditionFailed, "the unacknowledged messages exceed the connection's share of the gateway's MemoryBytesMax")
	}
	if err := b.touch(ctx, q); err != nil { // restarts the queue's x-expires period
		return nil, err
	}
	if q.exclusive() {
		if throttle > 0 { // no broker applies the quota to an exclusive queue
			if err := retry.Sleep(ctx, throttle); err != nil {
				return nil, err
			}
		}
		return q.take(ctx, c.user, 1)
	}

	// Other sources must first give back their surplus messages, or this Get would take a later one out of order.
	ownSource := sourceKey{user: c.user, polls: true} // the one for Gets
	if err := cmp.Or(q.awaitNewConsumer(ctx), q.awaitOtherSources(ctx, ownSource)); err != nil {
		return nil, err
	}
	if taken, err := q.take(ctx, c.user, 1); len(taken) > 0 || err != nil {
		return taken, err
	}

	// Finding nothing does not prove an empty queue: a source may still hold a surplus, or the share group may have
	// reached its limit of locked messages. An exactCount waits for the surplus. Unless it shows an empty queue,
	// takeDespiteLocks tries again, and raises that limit if it can.
	if !b.slowCounts.isSlow() { // skip the count while an unresponsive broker would hold it up
		if n, err := q.count(ctx, exactCount); n == 0 {
			return nil, err
		}
	}
	return q.takeDespiteLocks(ctx, c.user)
}

// receiverStartTime is how long a Get gives way to a new consumer, whose receiver must first join its share group.
const receiverStartTime = time.Second

// awaitNewConsumer waits while a consumer that has just started accepts more messages (has credit), and the queue has
// some. In RabbitMQ that consumer would have got the messages at once, before any later Get.
func (q *queue) awaitNewConsumer(ctx context.Context) error {
	q.b.mu.Lock()
	deadline := q.consumerStarted.Add(receiverStartTime)
	q.b.mu.Unlock()

	for attempts := 1; time.Until(deadline) > 0; attempts++ {
		q.b.mu.Lock()
		wanted := slices.ContainsFunc(slices.Collect(maps.Values(q.sources)), (*source).hasCreditLocked)
		q.b.mu.Unlock()
		if !wanted {
			return nil
		}

		if ready, err := q.count(ctx, quickCount); ready == 0 { // a quickCount does not wait for a surplus
			return err
		}
		if err := retry.Sleep(ctx, pollBackoff.Delay(attempts)); err != nil {
			return err
		}
	}
	return nil
}

// Get reuses a count of at least longQueue messages for countLasts, unless this gateway changes the queue in another
// way.
const longQueue, countLasts = 100, 100 * time.Millisecond

// readyAfterGet returns the number of ready messages after Get has taken one. Counting a stored queue asks every
// broker, so it takes the first of these that applies:
//
//  1. A long queue without consumers was counted just now: that count, less the Gets since.
//  2. Counting is slow at present: an estimate.
//  3. Otherwise a new count, which it caches.
func (q *queue) readyAfterGet(ctx context.Context, taken *item) (n int, err error) {
	b := q.b
	if q.exclusive() {
		return q.count(ctx, quickCount)
	}
	b.mu.Lock()
	q.cachedCount--
	n, slow := q.cachedCount, b.slowCounts.slow
	cacheUsable := n >= longQueue && time.Since(q.countedAt) < countLasts && q.consumersLocked() == 0
	b.mu.Unlock()
	if cacheUsable {
		return n, nil
	}
	if slow {
		return q.estimate(ctx, taken)
	}
	n, err = q.count(ctx, quickCount)
	b.mu.Lock()
	defer b.mu.Unlock()
	q.cachedCount = n
	q.countedAt = time.Now()
	return n, err
}

// estimate approximates the number of ready messages, and asks only the queue's leaders. It counts the records after
// taken and the records of lower priority levels, although some may not be ready.
func (q *queue) estimate(ctx context.Context, taken *item) (n int, _ error) {
	for level := range q.options().Levels() { // from the lowest priority up to that of taken
		kafka := q.b.own.kafka
		topic := topology.LevelTopic(q.def.Topic, level)
		ends, err := kafka.ListOffsets(ctx, topic, mq.OffsetLatest)
		if err != nil {
			return 0, err
		}
		if topic == taken.stored.Topic {
			return n + int(max(ends[taken.stored.Partition].Offset-taken.stored.Offset-1, 0)), nil
		}
		starts, err := kafka.ListOffsets(ctx, topic, mq.OffsetEarliest)
		if err != nil {
			return 0, err
		}
		n += int(max(ends[0].Offset-starts[0].Offset, 0)) // a level's topic is created with one partition
	}
	return n, nil
}

// slowCount is a little less than the time that a count waits for an unresponsive broker. A count asks every broker.
const slowCount = 400 * time.Millisecond

// slowCounts tracks whether counting a queue's messages is slow, as it is while any broker does not respond. Get then
// estimates the number, so that one dead broker does not slow down the queues on all others.
type slowCounts struct {
	*session // for its mutex, which guards slow, and its context and goroutines
	kafka    *mq.Client
	slow     bool
}

// note is called when a count has taken longer than slowCount (queue.info). It makes Get stop counting messages, until
// a count in the background is fast again.
func (s *slowCounts) note(group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.slow {
		return
	}
	s.slow = true
	s.goLocked(func() {
		for slow := true; slow; {
			began := time.Now()
			_, _ = s.kafka.Queues(s.ctx, group) // only its time matters
			slow = time.Since(began) > slowCount
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.slow = false
	})
}

func (s *slowCounts) isSlow() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.slow
}
