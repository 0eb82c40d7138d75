package recipes

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// Queue hands each item to one consumer, in the order in which the items were put. Consumers that find no item wait in
// order of arrival, and each new item wakes one of them, but a consumer that has just arrived may get the item first.
//
// ZooKeeper is a poor place for much data: an item is a znode, of 1 MiB at most, and a list of items is read whole.
// Keep queues to thousands of small items; for more, use package mq.
//
// Two ways to consume, which may be mixed:
//
//   - Take removes an item and returns it: at most once. If the consumer then dies, the item is lost.
//   - Claim reserves an item for one consumer, and Item.Ack removes it: at least once. If the consumer dies or releases
//     the item first, another consumer gets it.
//
// If Put returns nil, the item was added exactly once. After ErrConnectionLoss the outcome is unknown.
type Queue struct {
	// ACL is the ACL of the znodes that the recipe creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL

	queue *queue
}

// NewQueue returns a Queue at path.
func NewQueue(c *zk.Client, path string) *Queue { return &Queue{queue: newQueue(c, path)} }

// Put appends an item. After ErrConnectionLoss the item was added either once or not at all, and a consumer may already
// have taken it. Putting it again may add a duplicate.
func (q *Queue) Put(ctx context.Context, data []byte) error {
	return q.queue.put(ctx, data, 0, q.ACL)
}

// Take waits for an item, removes it and returns it. If ctx ends during the removal, Take still returns the item, and
// waits for up to a session timeout for that. After an error the item stays in the queue, except after
// ErrConnectionLoss, when it may have been removed.
func (q *Queue) Take(ctx context.Context) ([]byte, error) { return q.queue.take(ctx, q.ACL) }

// Claim waits for an item and holds it for this consumer.
func (q *Queue) Claim(ctx context.Context) (*Item, error) { return q.queue.claim(ctx, q.ACL) }

// TryClaim is like Claim, but returns ErrNone if there is no unclaimed item.
func (q *Queue) TryClaim(ctx context.Context) (*Item, error) { return q.queue.tryClaim(ctx, q.ACL) }

// Len returns the number of items, including claimed ones.
func (q *Queue) Len(ctx context.Context) (int, error) { return q.queue.len(ctx) }

// PriorityQueue is a Queue whose items are taken by priority, the lowest number first, and oldest first within a
// priority.
type PriorityQueue struct {
	// ACL is the ACL of the znodes that the recipe creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL

	queue *queue
}

// NewPriorityQueue returns a PriorityQueue at path.
func NewPriorityQueue(c *zk.Client, path string) *PriorityQueue {
	return &PriorityQueue{queue: newQueue(c, path)}
}

// Put adds an item; see Queue.Put.
func (q *PriorityQueue) Put(ctx context.Context, data []byte, priority int64) error {
	return q.queue.put(ctx, data, priority, q.ACL)
}

// Take waits for an item, removes it and returns it; see Queue.Take.
func (q *PriorityQueue) Take(ctx context.Context) ([]byte, error) { return q.queue.take(ctx, q.ACL) }

// Claim waits for an item and holds it for this consumer.
func (q *PriorityQueue) Claim(ctx context.Context) (*Item, error) {
	return q.queue.claim(ctx, q.ACL)
}

// TryClaim is like Claim, but returns ErrNone if there is no unclaimed item.
func (q *PriorityQueue) TryClaim(ctx context.Context) (*Item, error) {
	return q.queue.tryClaim(ctx, q.ACL)
}

// Len returns the number of items, including claimed ones.
func (q *PriorityQueue) Len(ctx context.Context) (int, error) { return q.queue.len(ctx) }

// DelayQueue is a Queue whose items become available at a given time, the earliest first. Producers and consumers use
// their own clocks.
type DelayQueue struct {
	// ACL is the ACL of the znodes that the recipe creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL

	queue *queue
}

// NewDelayQueue returns a DelayQueue at path.
func NewDelayQueue(c *zk.Client, path string) *DelayQueue {
	q := newQueue(c, path)
	q.delayed = true
	return &DelayQueue{queue: q}
}

// Put adds an item that can be taken after a delay; see Queue.Put.
func (q *DelayQueue) Put(ctx context.Context, data []byte, delay time.Duration) error {
	return q.queue.put(ctx, data, time.Now().Add(delay).UnixMilli(), q.ACL)
}

// Take waits for an item that is due, removes it and returns it; see Queue.Take.
func (q *DelayQueue) Take(ctx context.Context) ([]byte, error) { return q.queue.take(ctx, q.ACL) }

// Claim waits for an item that is due and holds it for this consumer.
func (q *DelayQueue) Claim(ctx context.Context) (*Item, error) {
	return q.queue.claim(ctx, q.ACL)
}

// TryClaim is like Claim, but returns ErrNone if no unclaimed item is due.
func (q *DelayQueue) TryClaim(ctx context.Context) (*Item, error) {
	return q.queue.tryClaim(ctx, q.ACL)
}

// Len returns the number of items, including those that are claimed or not due yet.
func (q *DelayQueue) Len(ctx context.Context) (int, error) { return q.queue.len(ctx) }
