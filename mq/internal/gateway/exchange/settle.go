package exchange

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// A source hands one queue's messages (items) to this gateway's consumers. To settle a message is to end the source's
// hold on it, in one of three ways:
//   - accept: the message leaves its queue;
//   - requeue: the message returns to its queue, and its delivery counts;
//   - give back: the message returns to its queue as if it had never been fetched.
//
// An exclusive queue lives in memory, and settles there. A shared queue is stored in a topic, from which s.receiver
// fetches and locks messages. It settles by sending the brokers a verdict: the argument of mq.Message.Settle.
//
// The parameter waiter is the client connection whose next request must wait until the verdict is saved, or noWaiter.

// acceptVerdict is the nil error, with which mq.Message.Settle accepts a message.
var acceptVerdict error

// acceptLocked removes messages from their queue for good.
func (s *source) acceptLocked(all []*item, waiter *Connection) {
	if s.receiver != nil {
		s.settleLocked(all, acceptVerdict, waiter)
		return
	}
	for _, it := range all {
		s.q.owner.messageMemory.Release(it.size)
	}
}

// giveBackLocked returns messages that no client has seen.
func (s *source) giveBackLocked(all []*item, waiter *Connection) {
	s.returnLocked(all, mq.Postpone(0), waiter)
}

// requeueLocked returns delivered messages to their places, or dead-letters those beyond x-delivery-limit.
func (s *source) requeueLocked(all []*item, waiter *Connection) {
	limit := s.q.options().DeliveryLimit
	all = slices.DeleteFunc(all, func(it *item) bool {
		over := limit != topology.None && int64(it.deliveries) > limit
		if over {
			s.deadLetterItemLocked(it, topology.DeliveryLimit, waiter)
		}
		return over
	})
	s.q.b.counters.requeued.Add(int64(len(all)))
	s.returnLocked(all, mq.RetryAfter(0, nil), waiter)
}

// returnLocked returns messages to their queue. For a shared queue, verdict says whether their delivery counts.
func (s *source) returnLocked(all []*item, verdict error, waiter *Connection) {
	switch {
	case s.receiver != nil:
		s.settleLocked(all, verdict, waiter)
	case s.ended: // no queue is left to return to, so only the memory is freed
		s.acceptLocked(all, waiter)
	default:
		for _, it := range all {
			s.pushLocked(it)
		}
	}
	s.dispatchLocked()
}

// withoutWaiting is a context that has ended. With it, Settle sends its verdict and does not wait for the response.
var withoutWaiting = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// settlement is a verdict on stored messages.
type settlement struct {
	items   []*item
	verdict error
	waiter  *Connection
}

// settleLocked has a verdict sent to the brokers. If that fails the locks are lost, and the messages come again.
func (s *source) settleLocked(all []*item, verdict error, waiter *Connection) {
	if len(all) == 0 {
		return
	}
	if verdict != acceptVerdict {
		s.unsavedReturns += len(all)                  // nothing newer is handed out until their return is saved
		s.q.cachedCount = 0                           // the number of ready messages is unknown again
		s.surplusUntil = time.Now().Add(giveBackTime) // until then the receiver may hold messages that no consumer wants
	}
	s.account.Release(bytesOf(all)) // their share of the gateway's memory
	waiter.beginSettlingLocked()
	s.settlements = append(s.settlements, settlement{all, verdict, waiter})
	if !s.settleRuns {
		s.settleRuns = true
		s.q.b.goLocked(s.settle)
	}
}

// settle sends the queued verdicts in batches, and waits until each batch is saved. It returns when none are left.
func (s *source) settle() {
	b := s.q.b
	for {
		b.mu.Lock()
		batch := s.settlements
		s.settleRuns = len(batch) > 0
		b.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		sendVerdicts(b.ctx, batch)
		b.mu.Lock()
		returned := 0
		for _, v := range batch {
			s.heldLocks -= len(v.items) // the verdict has ended their locks at the brokers
			if v.verdict != acceptVerdict {
				returned += len(v.items)
			}
			v.waiter.endSettlingLocked()
		}
		s.settlements = slices.Clone(s.settlements[len(batch):]) // the batch stayed queued, so that endLocked could flush it
		s.unsavedReturns -= returned
		if returned > 0 {
			s.dispatchLocked()
			s.q.recheckLimitLocked() // the returned messages may have made the queue too long
		}
		b.mu.Unlock()
	}
}

// sendVerdicts sends a batch of verdicts. A partition saves verdicts in order, so sendVerdicts waits, within ctx, only
// for the last verdict of each partition.
func sendVerdicts(ctx context.Context, batch []settlement) {
	type unsent struct {
		stored  *mq.Message
		verdict error
	}
	var last []unsent // each partition's latest verdict, held back until a later one takes its place
	for _, v := range batch {
		for _, it := range v.items {
			next := unsent{it.stored, v.verdict}
			i := slices.IndexFunc(last, func(l unsent) bool {
				return l.stored.Topic == it.stored.Topic && l.stored.Partition == it.stored.Partition
			})
			if i < 0 {
				last = append(last, next)
				continue
			}
			_ = last[i].stored.Settle(withoutWaiting, last[i].verdict)
			last[i] = next
		}
	}
	for _, l := range last {
		_ = l.stored.Settle(ctx, l.verdict)
	}
}
