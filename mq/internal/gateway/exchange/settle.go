package exchange

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// To settle a message is to end the gateway's hold on it, in one of three ways:
//   - accept: the message leaves its queue;
//   - requeue: the message returns to its queue, and its delivery counts;
//   - give back: the message returns to its queue as if it had never been fetched.
//
// An exclusive queue, whose source has no receiver, settles in memory. A shared queue sends the brokers a verdict: the
// argument of mq.Message.Settle, which is nil to accept. The next request of the connection c waits until the brokers
// have saved the verdict. c is nil if no client needs to wait.
//
// A source hands one queue's messages, the items, to this gateway's consumers. For a shared queue, which is stored in a
// topic, it fetches and locks them through a receiver.

// acceptLocked removes messages from their queue for good.
func (s *source) acceptLocked(all []*item, c *Connection) {
	if s.receiver != nil {
		s.settleLocked(all, nil, c)
		return
	}
	for _, it := range all {
		s.q.owner.messageMemory.Release(it.size)
	}
}

// giveBackLocked returns messages that no client has seen.
func (s *source) giveBackLocked(all []*item, c *Connection) { s.releaseLocked(all, mq.Postpone(0), c) }

// requeueLocked returns delivered messages to their places, or dead-letters those beyond x-delivery-limit.
func (s *source) requeueLocked(all []*item, c *Connection) {
	limit := s.q.options().DeliveryLimit
	all = slices.DeleteFunc(all, func(it *item) bool {
		over := limit != topology.None && int64(it.deliveries) > limit
		if over {
			s.deadLetterItemLocked(it, topology.DeliveryLimit, c)
		}
		return over
	})
	s.q.b.counters.requeued.Add(int64(len(all)))
	s.releaseLocked(all, mq.RetryAfter(0, nil), c)
}

// releaseLocked returns messages to their queue. For a shared queue, verdict says whether their delivery counts.
func (s *source) releaseLocked(all []*item, verdict error, c *Connection) {
	switch {
	case s.receiver != nil:
		s.settleLocked(all, verdict, c)
	case s.ended: // no queue is left to return to, so only the memory is freed
		s.acceptLocked(all, c)
	default:
		for _, it := range all {
			s.pushLocked(it)
		}
	}
	s.dispatchLocked()
}

// cancelled is a context that has ended. With it, Settle sends its verdict and does not wait for the response.
var cancelled = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// settlement is a verdict on stored messages.
type settlement struct {
	items   []*item
	verdict error
	c       *Connection
}

// settleLocked has a verdict sent to the brokers. If that fails the locks are lost, and the messages come again.
func (s *source) settleLocked(all []*item, verdict error, c *Connection) {
	if len(all) == 0 {
		return
	}
	if verdict != nil {
		s.releasing += len(all)                       // nothing newer is handed out until their return is saved
		s.q.cachedCount = 0                           // the number of ready messages is unknown again
		s.surplusUntil = time.Now().Add(giveBackTime) // by then the receiver has given back what no consumer took
	}
	s.account.Release(bytesOf(all))
	c.beginSettlingLocked()
	s.settlements = append(s.settlements, settlement{all, verdict, c})
	if !s.settling {
		s.settling = true
		s.q.b.goLocked(s.settle)
	}
}

// settle sends the queued verdicts in batches, and waits until each batch is saved. It returns when none are left.
func (s *source) settle() {
	b := s.q.b
	for {
		b.mu.Lock()
		batch := s.settlements
		s.settling = len(batch) > 0
		b.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		sendVerdicts(b.ctx, batch)
		b.mu.Lock()
		released := 0
		for _, v := range batch {
			s.heldLocks -= len(v.items)
			if v.verdict != nil {
				released += len(v.items)
			}
			v.c.endSettlingLocked()
		}
		s.settlements = slices.Clone(s.settlements[len(batch):]) // the batch stayed queued, so that endLocked could flush it
		s.releasing -= released
		if released > 0 {
			s.dispatchLocked()
			s.q.recheckLimitLocked()
		}
		b.mu.Unlock()
	}
}

// sendVerdicts sends a batch of verdicts. A partition saves verdicts in order, so sendVerdicts waits, within ctx, only
// for the last verdict of each partition.
func sendVerdicts(ctx context.Context, batch []settlement) {
	var last []settlement // for each partition, its latest message, whose verdict is not sent yet
	for _, v := range batch {
		for n, it := range v.items {
			next := settlement{items: v.items[n : n+1], verdict: v.verdict}
			i := slices.IndexFunc(last, func(l settlement) bool {
				return l.items[0].stored.Topic == it.stored.Topic && l.items[0].stored.Partition == it.stored.Partition
			})
			if i < 0 {
				last = append(last, next)
				continue
			}
			_ = last[i].items[0].stored.Settle(cancelled, last[i].verdict)
			last[i] = next
		}
	}
	for _, l := range last {
		_ = l.items[0].stored.Settle(ctx, l.verdict)
	}
}
