package exchange

import (
	"container/heap"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// A source stands between a queue and the clients that take its messages. Those are consumers, to which messages are
// pushed, and polls, which ask once for what is ready. There are two kinds of queues:
//
//   - An exclusive queue lives in this gateway's memory. Its messages are all in source.ready, and source.receiver is
//     nil.
//   - A shared queue is stored by the brokers. The source fetches its messages through a receiver, an mq.Queue, which
//     holds a lock on each. A locked message is hidden from other gateways, so the source fetches only what is wanted.
//
// A message of a shared queue takes this way:
//
//  1. grantLocked adds up the consumers' credit, and lets the receiver fetch that many. A consumer with a prefetch
//     count of 10 and 7 unacknowledged messages has a credit of 3.
//  2. receivedLocked adds each message to the ready ones. It makes a dead letter of one that has expired or has had too
//     many deliveries. If memory is short or no client is left, it "gives the message back": it releases the lock
//     without counting a delivery.
//  3. dispatchLocked passes the ready messages to the consumers in turn, or to a waiting poll.
//  4. The client's verdict waits in settlements, and goes to the brokers (settle.go). The sweeper, the gateway's
//     periodic cleanup, calls sweepLocked, which gives back what no consumer has taken.

// An exclusive queue has one source. In each gateway, a shared queue has one for each user that consumes it, and one
// for each user that polls it.
type source struct {
	q *queue
	sourceKey

	consumers      []*consumer // the one whose turn is next comes first
	ready          items
	readyBodyBytes int64
	received       int64 // counts all messages since the source's start
	ended          bool
	expiryTimer    *time.Timer // for the head of an exclusive queue

	pollTurn wake.Mutex // orders the calls of take
	poll     *poll      // the one that waits now, or nil

	// Only the sources of shared queues use the remaining fields.
	receiver     *mq.Queue
	cancel       context.CancelFunc // stops the receiver
	grantedTotal int64              // the last total that was passed to Queue.Grant
	heldLocks    int                // the messages whose locks the receiver has
	// The receiver may fetch more than is wanted, and gives that surplus back by itself within giveBackTime.
	// surplusUntil is when it will have done so. Until then a count of the queue may miss those messages (queue.go).
	surplusUntil time.Time

	// Memory is counted in accounts. Reserve fails if the bytes do not fit, whereas Charge counts them in any case. An
	// account is Tight when three quarters of the gateway's memory, or of the user's share of it, are in use.
	receiverAccount *gateway.Account // the fixed cost of the receiver
	account         *gateway.Account // the unsettled messages
	pausedUntil     time.Time        // set when a message does not fit; nothing is fetched until sweepLocked clears it

	// Verdicts on their way to the brokers (settle.go).
	settlements []settlement
	settleRuns  bool // a goroutine is sending the settlements
	// unsavedReturns counts the messages in settlements that go back to the queue. Until the brokers have saved that,
	// the source hands out nothing, since newer messages would overtake them.
	unsavedReturns int
	rejected       map[*item]struct{} // delivered messages that get their verdict once their dead letters are routed

	// For sweepLocked.
	lastUsed        time.Time // when the source last had a consumer, a lock or a poll
	lastPushed      time.Time // when ready last got an item
	receivedAtCheck int64     // received, as of the last check of the queue's lock limit (lock_limit.go)
}

// poll is a request for up to want messages that are ready now.
type poll struct {
	want  int
	taken []*item
	done  chan error
}

const (
	// creditWindow is how many messages a consumer without a lower prefetch count asks for at a time.
	creditWindow = 512
	// lingerTime is how long a receiver outlasts its use.
	lingerTime = 5 * time.Second
)

// sourceLocked returns the source from which a user consumes or polls a queue.
func (q *queue) sourceLocked(key sourceKey) (*source, error) {
	if q.exclusive() {
		key = sourceKey{}
	}
	s := q.sources[key]
	if q.gone || (s == nil && q.exclusive()) {
		return nil, q.notFound()
	}
	if s == nil {
		return q.startSourceLocked(key)
	}
	s.lastUsed = time.Now()
	return s, nil
}

// startSourceLocked adds a source with a receiver to a shared queue.
func (q *queue) startSourceLocked(key sourceKey) (*source, error) {
	b, u := q.b, key.user
	receiverAccount := accountOf(b.budget, u.key.name).ForObjects() // an account for long-lived memory

	if !key.polls { // admitConsumer has checked that the receiver fits
		receiverAccount.Charge(q.receiverBytes())
	} else if err := receiverAccount.Reserve(q.receiverBytes()); err != nil {
		return nil, err
	}

	receiver, err := q.newReceiver(key)
	if err != nil {
		receiverAccount.Close()
		return nil, err
	}
	// The receiver must outlive b.ctx, because backend.Close first requeues what clients have seen.
	ctx, cancel := context.WithCancel(context.WithoutCancel(b.ctx))
	s := &source{
		q: q, sourceKey: key, receiver: receiver, cancel: cancel, rejected: map[*item]struct{}{}, lastUsed: time.Now(),
		receiverAccount: receiverAccount, account: accountOf(b.budget, u.key.name),
	}
	if q.sources == nil {
		q.sources = map[sourceKey]*source{}
	}
	q.sources[key] = s
	b.sweeper.addSourceLocked(s)
	u.refs++ // receive releases the user at its end
	b.goLocked(func() { s.receive(ctx) })
	return s, nil
}

// newReceiver returns a receiver that fetches nothing until it is granted credit.
func (q *queue) newReceiver(key sourceKey) (*mq.Queue, error) {
	cfg := q.config()
	cfg.Credit = 1 << 20      // Grant needs some Credit; this one is so high that the grants decide
	cfg.IgnoreSuspects = true // do not single out the messages that were in flight during a crash
	cfg.StrictPriorities = true
	if key.polls {
		cfg.WaitMax = -1 // an empty queue yields mq.ErrNoMessage at once
	}
	receiver, err := key.user.kafka.NewQueue(cfg)
	if err != nil {
		return nil, err
	}
	return receiver, receiver.Grant(0)
}

// receiverBytes returns the memory that a receiver costs: the constant of the same name for each level of priority.
func (q *queue) receiverBytes() int { return receiverBytes * q.options().Levels() }

// ownLocked gives an exclusive queue its owner and its source.
func (q *queue) ownLocked(c *Connection) {
	q.owner = c
	q.sources = map[sourceKey]*source{{}: {q: q}}
	c.queues[q] = struct{}{}
}

// receive runs the source's receiver until it fails or is stopped, and then ends the source.
func (s *source) receive(ctx context.Context) {
	b := s.q.b
	var failure error
	for stored, err := range s.receiver.Messages(ctx) {
		if errors.Is(err, mq.ErrNoMessage) { // a poll has found the queue empty
			b.mu.Lock()
			s.endPollLocked(nil)
			s.dispatchLocked()
			b.mu.Unlock()
			continue
		}
		if err != nil {
			failure = err
			break
		}

		m := messageOf(s.q.def.Name, stored.Headers, stored.Value)
		it := &item{Message: m, s: s, stored: stored, size: m.sizeIn(stored.Headers)}
		b.mu.Lock()
		s.receivedLocked(it)
		s.dispatchLocked()
		b.mu.Unlock()
	}

	_ = s.receiver.Close() // it has no error
	b.mu.Lock()
	defer b.mu.Unlock()
	// If the gateway is stopping, fail the channels. Without an error endLocked would cancel the consumers, which tells
	// their clients that the queue is gone.
	if b.ctx.Err() != nil {
		failure = errLeft
	}
	s.endLocked(failure)
	b.users.releaseLocked(s.user)
}

// receivedLocked decides what becomes of a fetched message (step 2). No client waits for these verdicts: noWaiter.
func (s *source) receivedLocked(it *item) {
	o := s.q.options()
	stored := it.stored
	s.received++
	s.heldLocks++
	it.number = s.received
	it.deliveries = stored.Deliveries - 1 // the earlier ones; the brokers have counted this fetch too
	if o.Levels() > 1 {
		s.surplusUntil = time.Now().Add(giveBackTime) // the other priorities' fetches may bring more than is wanted
	}
	if s.ended {
		return
	}

	fits := s.reserveMemoryLocked(it)
	switch {
	case !fits:
		s.account.Charge(it.size) // only to balance giveBackLocked, which releases the size of every message
		// Free the memory now, and not only when the brokers have responded.
		it.Message = nil
		stored.Value = nil
		stored.Headers = nil
		s.giveBackLocked([]*item{it}, noWaiter)
	case s.q.expiredLocked(stored):
		s.deadLetterItemLocked(it, topology.Expired, noWaiter)
	case o.DeliveryLimit != topology.None && int64(it.deliveries) > o.DeliveryLimit:
		s.deadLetterItemLocked(it, topology.DeliveryLimit, noWaiter)
	case len(s.consumers) == 0 && s.poll == nil:
		s.giveBackLocked([]*item{it}, noWaiter)
	default:
		s.pushLocked(it)
	}
}

// reserveMemoryLocked counts the memory of a fetched message if it fits. Otherwise it pauses the source.
func (s *source) reserveMemoryLocked(it *item) (fits bool) {
	if !s.pausedUntil.IsZero() { // the message must not overtake the one that was refused
		return false
	}
	if !s.account.Tight() { // with memory to spare, a message of any size is accepted
		s.account.Charge(it.size)
		return true
	}

	// Holding.reserve counts the bytes in s.account, under the limit for their size. The Holding itself is not kept.
	message := Holding{account: s.account}
	err := message.reserve(it.size)
	if err == nil {
		return true
	}
	s.pausedUntil = time.Now().Add(time.Second)
	if s.poll != nil && len(s.poll.taken) > 0 {
		err = nil // the poll succeeds with the messages that it has
	}
	s.endPollLocked(err)
	return false
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

func (s *source) pushLocked(it *item) {
	heap.Push(&s.ready, it)
	s.readyBodyBytes += int64(len(it.Body))
	s.lastPushed = time.Now()
}

func (s *source) popLocked() *item {
	it := heap.Pop(&s.ready).(*item)
	s.readyBodyBytes -= int64(len(it.Body))
	return it
}

// dispatchLocked delivers the ready messages, and then grants the consumers' remaining credit to the receiver.
func (s *source) dispatchLocked() {
	if s.ended {
		return
	}
	for s.unsavedReturns == 0 && len(s.ready) > 0 {
		if p := s.poll; p != nil {
			p.taken = append(p.taken, s.popLocked())
			if len(p.taken) == p.want {
				s.endPollLocked(nil)
			}
			continue
		}
		if someExpired := s.expireLocked(); someExpired {
			continue
		}
		k := s.nextConsumerLocked()
		if k == nil {
			break
		}
		k.deliverLocked(s.popLocked())
	}

	if s.receiver == nil { // an exclusive queue
		s.trimLocked()
		return
	}

	if s.needsSweepLocked() {
		s.q.b.sweeper.sweepSoon()
	}
	s.grantLocked()
}

// grantLocked lets the receiver fetch as many messages as the consumers or the poll take now.
func (s *source) grantLocked() {
	demand := 0
	for _, k := range s.consumers {
		demand += k.creditLocked()
	}

	if demand > 1 && s.account.Tight() { // while memory is short, fetch one message at a time
		demand = 1
	}
	if s.unsavedReturns > 0 || !s.pausedUntil.IsZero() {
		demand = 0
	} else if s.poll != nil {
		demand = s.poll.want - len(s.poll.taken)
	}

	// Grant takes a total since the receiver's start, not an increment.
	if total := s.received + int64(demand); total != s.grantedTotal {
		if total < s.grantedTotal { // the receiver may have fetched up to the old total already
			s.surplusUntil = time.Now().Add(giveBackTime)
		}
		s.grantedTotal = total
		_ = s.receiver.Grant(total) // it fails only without QueueConfig.Credit
	}
}

// hasCreditLocked reports whether a consumer takes a message now.
func (s *source) hasCreditLocked() bool {
	return slices.ContainsFunc(s.consumers, func(k *consumer) bool { return k.creditLocked() > 0 })
}

// nextConsumerLocked returns the consumer whose turn it is among those with credit and the highest priority, or nil.
func (s *source) nextConsumerLocked() *consumer {
	best := -1
	for i, k := range s.consumers {
		if (best < 0 || k.priority > s.consumers[best].priority) && k.creditLocked() > 0 {
			best = i
		}
	}
	if best < 0 {
		return nil
	}
	k := s.consumers[best]
	if !s.q.options().SingleActive {
		s.consumers = append(slices.Delete(s.consumers, best, best+1), k)
	}
	return k
}

// expireLocked gives up the expired messages at the head of an exclusive queue, and reports whether there were any.
func (s *source) expireLocked() (some bool) {
	for len(s.ready) > 0 && !s.ready[0].expires.IsZero() && time.Until(s.ready[0].expires) <= 0 {
		s.deadLetterItemLocked(s.popLocked(), topology.Expired, noWaiter)
		some = true
	}
	return some
}

// trimLocked applies the limits of an exclusive queue, and sets the timer for its head.
func (s *source) trimLocked() {
	o := s.q.options()
	s.expireLocked()
	for o.Overflow == topology.DropHead && o.Exceeded(int64(len(s.ready)), s.readyBodyBytes) {
		s.deadLetterItemLocked(s.popLocked(), topology.MaxLength, noWaiter)
		s.expireLocked()
	}
	if len(s.ready) == 0 || s.ready[0].expires.IsZero() {
		return
	}
	wait := max(time.Until(s.ready[0].expires), time.Millisecond)
	if s.expiryTimer != nil {
		s.expiryTimer.Reset(wait)
		return
	}
	s.expiryTimer = time.AfterFunc(wait, func() {
		s.q.b.mu.Lock()
		defer s.q.b.mu.Unlock()
		s.dispatchLocked()
	})
}

func (s *source) endPollLocked(err error) {
	if s.poll != nil {
		s.poll.done <- err
		s.poll = nil
	}
}

// take polls the queue. It returns up to n messages that are ready now, which the caller must settle.
func (q *queue) take(ctx context.Context, u *user, n int) ([]*item, error) {
	b := q.b
	b.mu.Lock()
	s, err := q.sourceLocked(sourceKey{user: u, polls: true})
	b.mu.Unlock()
	if err != nil {
		return nil, err
	}

	s.pollTurn.Lock()
	defer s.pollTurn.Unlock()
	p := &poll{want: n, done: make(chan error, 1)}
	b.mu.Lock()
	s.expireLocked()
	s.poll = p
	s.dispatchLocked()
	if s.ended {
		s.endPollLocked(q.notFound())
	} else if s.receiver == nil { // an exclusive queue has nothing more to wait for
		s.endPollLocked(nil)
	}
	b.mu.Unlock()

	select {
	case err = <-p.done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err == nil {
		return p.taken, nil
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	s.endPollLocked(nil)
	s.giveBackLocked(p.taken, noWaiter)
	return nil, err
}

// endLocked ends the source. Its consumers are cancelled, or their channels fail if there is an error.
func (s *source) endLocked(err error) {
	if s.ended {
		return
	}
	s.ended = true
	for _, k := range slices.Clone(s.consumers) {
		k.endLocked()
		if err != nil {
			k.ch.failLocked(err)
		} else {
			k.ch.handler.Cancel(k.tag)
		}
		s.q.b.goLocked(func() { s.q.b.warnOfCluster("cannot remove a consumer", k.unregister(s.q.b.ctx)) })
	}
	if err == nil {
		err = s.q.notFound()
	}

	s.endPollLocked(err)
	if s.receiver == nil {
		s.purgeLocked()
	} else {
		// Send the last verdicts before the receiver stops. Its stop would return the rejected messages too, but
		// without counting their deliveries.
		sendVerdicts(withoutWaiting, s.settlements) // an ended context: send, but await no response
		for it := range s.rejected {
			_ = it.stored.Settle(withoutWaiting, mq.RetryAfter(0, nil))
		}
		s.cancel()
		s.receiverAccount.Close()
		s.account.Release(bytesOf(s.drainLocked()))
	}

	if s.expiryTimer != nil {
		s.expiryTimer.Stop()
	}
	delete(s.q.sources, s.sourceKey)
	s.q.b.sweeper.removeSourceLocked(s)
}

// drainLocked removes and returns the ready messages.
func (s *source) drainLocked() (all []*item) {
	for len(s.ready) > 0 {
		all = append(all, s.popLocked())
	}
	return all
}

// purgeLocked discards the ready messages as if a client had acknowledged them, and returns their number.
func (s *source) purgeLocked() int {
	all := s.drainLocked()
	s.acceptLocked(all, noWaiter)
	return len(all)
}

// needsSweepLocked reports whether the source has work for the sweeper, or may get some before the next dispatchLocked.
func (s *source) needsSweepLocked() bool {
	onlyWaits := len(s.consumers) > 0 && len(s.ready) == 0
	return !onlyWaits || !s.pausedUntil.IsZero() || s.needsLockCheckLocked()
}

// sweepLocked is the sweeper's visit. It checks whether the queue has reached its limit of locks, ends a pause for lack
// of memory, gives back the messages that no consumer takes, and ends a source that has been unused for lingerTime.
func (s *source) sweepLocked() {
	s.watchLocksLocked()
	if !s.pausedUntil.IsZero() && time.Until(s.pausedUntil) <= 0 {
		s.pausedUntil = time.Time{}
		s.dispatchLocked()
	}
	if len(s.ready) > 0 && (len(s.consumers) == 0 || time.Since(s.lastPushed) > giveBackTime) {
		for _, k := range s.consumers {
			// The consumer may have missed these messages because another queue has used up the credit of its channel.
			// If so, it may claim the channel's next credit.
			k.ch.reserveCreditLocked(k)
		}
		s.giveBackLocked(s.drainLocked(), noWaiter)
	}
	if len(s.consumers)+s.heldLocks > 0 || s.poll != nil {
		s.lastUsed = time.Now()
	} else if time.Since(s.lastUsed) > lingerTime {
		s.endLocked(nil)
	}
}
