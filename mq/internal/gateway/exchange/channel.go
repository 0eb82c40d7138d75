package exchange

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file keeps an AMQP channel's unacknowledged deliveries, and applies the client's verdicts to them.
//
// A delivery holds an item, which is a message in the gateway's memory. item.stored is the record that the brokers have
// locked; it is nil in an exclusive queue, which lives only in the gateway. A source (item.s, consumer.s) hands out the
// items of one queue.

// Channel is a channel of a Connection. After an error the caller closes it.
type Channel struct {
	c       *Connection
	handler Handler

	// These belong to the caller's goroutine.
	lastQueue     string
	prefetch      int
	transactional bool

	// The backend's mutex, c.b.mu, guards the following fields.

	stopped         bool // the channel has no more consumers or deliveries
	failed          bool // the handler has got an error
	closed          bool // the handler must not be called
	consumers       map[string]*consumer
	replies         *queue // of the consumer of direct replies
	lastDeliveryTag uint64
	unacked         []*delivery // by tag

	// globalPrefetch is the prefetch count that all the channel's consumers share, or 0. It bounds consumerUnacked,
	// their unacknowledged deliveries. The difference is the "global credit".
	globalPrefetch, consumerUnacked int
	// One global credit may be reserved for the consumer starved; see reserveCreditLocked.
	starved       *consumer
	reservedUntil time.Time

	// confirms is set in confirm mode, in which published is the number of the last publication.
	confirms        bool
	published       uint64
	pending         []*publication // in order, from the oldest publication that has no outcome
	pendingByTarget map[target]int
	tx              transaction
}

// delivery is a message that a client has not settled.
type delivery struct {
	*item
	tag     uint64
	k       *consumer   // nil for Get
	timeout *time.Timer // of x-consumer-timeout
}

// verdict is how a client settles deliveries.
type verdict uint8

const (
	accept verdict = iota
	requeue
	reject
)

// acknowledgement is a client's verdict on some deliveries.
type acknowledgement struct {
	deliveries []*delivery
	verdict    verdict
}

// Channel opens a channel.
func (c *Connection) Channel(h Handler) *Channel {
	ch := &Channel{c: c, handler: h, consumers: map[string]*consumer{}, pendingByTarget: map[target]int{}}
	c.b.mu.Lock()
	defer c.b.mu.Unlock()
	c.channels[ch] = struct{}{}
	return ch
}

func (ch *Channel) failLocked(err error) {
	if !ch.closed && !ch.failed {
		ch.failed = true
		ch.handler.Fail(AsError(ch.c.reply(err))) // reply only converts an internal error for the client
	}
}

// Close cancels the consumers and requeues the unacknowledged deliveries. It waits for the requeueing and for the
// outcomes of the publications. If ctx ends first, the work continues in the background. Close is idempotent.
func (ch *Channel) Close(ctx context.Context) { ch.c.closeChannels(ctx, []*Channel{ch}) }

func (c *Connection) closeChannels(ctx context.Context, channels []*Channel) {
	b := c.b
	var ended []*consumer
	b.mu.Lock()
	for _, ch := range channels { // first, or one channel's deliveries would go to the next
		for _, k := range ch.consumers {
			ended = append(ended, k)
			k.endLocked()
		}
	}

	for _, ch := range channels {
		ch.stopLocked()
	}
	b.mu.Unlock()

	// Wait until the requeueing is saved and every publication has its outcome, and then unregister the consumers.
	c.cleanUp(ctx, func(ctx context.Context) error {
		errs := []error{c.await(ctx, func() bool {
			return c.unsavedVerdicts == 0 && !slices.ContainsFunc(channels, func(ch *Channel) bool { return len(ch.pending) > 0 })
		})}
		for _, k := range ended {
			errs = append(errs, k.unregister(ctx))
		}
		return errors.Join(errs...)
	})

	b.mu.Lock()
	defer b.mu.Unlock()
	for _, ch := range channels {
		ch.closed = true
		delete(c.channels, ch)
	}
}

// stopLocked ends the consumers, and requeues the deliveries.
func (ch *Channel) stopLocked() {
	ch.stopped = true
	for _, k := range ch.consumers {
		k.endLocked()
	}
	ch.rollbackLocked()
	ch.recoverLocked()
}

// recoverLocked requeues all unacknowledged deliveries, as basic.recover does.
func (ch *Channel) recoverLocked() {
	all := ch.unacked
	ch.unacked = nil
	ch.applyVerdictLocked(acknowledgement{all, requeue})
}

// dispatchLocked lets the consumers take what they can. If they share a prefetch count, they take turns.
func (ch *Channel) dispatchLocked() {
	consumers := maps.Values(ch.consumers)
	if ch.globalPrefetch > 0 && len(ch.consumers) > 1 {
		consumers = slices.Values(slices.SortedFunc(consumers, func(a, b *consumer) int { return cmp.Compare(a.lastServed, b.lastServed) }))
	}
	for k := range consumers {
		k.s.dispatchLocked()
	}
}

// reservationTime is how long a channel reserves a credit for its starved consumer, whose queue may have become empty.
const reservationTime = 100 * time.Millisecond

// reserveCreditLocked is called when messages were fetched for k's queue, and k has not taken them. The channel's
// queues race for its global credit, and the one on the nearest broker would always win. So a loser gets a reservation:
//
//  1. Of the consumers that found no credit left, the one that was served longest ago becomes ch.starved.
//  2. When another consumer finds a credit free, globalCreditLocked sets reservedUntil.
//  3. Until that time, the other consumers get one credit less.
func (ch *Channel) reserveCreditLocked(k *consumer) {
	outOfCredit := ch.globalPrefetch > 0 && ch.consumerUnacked >= ch.globalPrefetch
	if outOfCredit && (ch.starved == nil || k.lastServed < ch.starved.lastServed) {
		ch.starved = k
		ch.reservedUntil = time.Time{}
	}
}

// globalCreditLocked returns what a consumer may use of the channel's prefetch count.
func (ch *Channel) globalCreditLocked(k *consumer) int {
	free := ch.globalPrefetch - ch.consumerUnacked
	if ch.starved == nil || ch.starved == k || free <= 0 {
		return free
	}
	if ch.reservedUntil.IsZero() {
		ch.reservedUntil = time.Now().Add(reservationTime)
	}
	if time.Until(ch.reservedUntil) <= 0 {
		ch.starved = nil
		return free
	}
	ch.c.retryDeliveriesLocked() // schedules another attempt, since the reservation may run out unused
	return free - 1
}

// Qos sets the prefetch count of the consumers that start later, or with global that of the channel. 0: no limit.
func (ch *Channel) Qos(prefetch int, global bool) {
	if !global {
		ch.prefetch = prefetch
		return
	}
	ch.c.b.mu.Lock()
	defer ch.c.b.mu.Unlock()
	ch.globalPrefetch = prefetch
	ch.dispatchLocked()
}

// newDeliveryLocked makes a delivery of an item. k is nil for Get.
func (ch *Channel) newDeliveryLocked(it *item, k *consumer, noAck bool) Delivery {
	c := ch.c
	d := it.deliveryLocked()
	ch.lastDeliveryTag++
	c.b.counters.delivered.Add(1)
	d.Tag = ch.lastDeliveryTag
	if it.stored == nil { // no broker counts the messages of an exclusive queue
		c.b.quotas.chargeConsumedLocked(c.user, it.size-it.overhead())
	}

	if noAck {
		// The waiter is the connection whose Settle waits until the verdict is saved. A consumer's automatic
		// acknowledgements must not hold up the connection's requests.
		waiter := noWaiter
		if isGet := k == nil; isGet {
			waiter = c
		}
		it.s.acceptLocked([]*item{it}, waiter)
		return d
	}

	held := &delivery{item: it, tag: d.Tag, k: k}
	timeout := it.s.q.options().ConsumerTimeoutMillis
	if k != nil {
		timeout = k.timeoutMillis
	}

	if timeout != topology.None {
		held.timeout = time.AfterFunc(max(millis(timeout), time.Second), func() {
			c.b.mu.Lock()
			defer c.b.mu.Unlock()
			if held.timeout != nil { // the delivery is still unsettled
				ch.failLocked(Refuse(PreconditionFailed, "delivery acknowledgement timed out. Timeout value used: %d ms", timeout))
			}
		})
	}

	ch.unacked = append(ch.unacked, held)
	ch.countLocked(held, 1)
	if it.stored != nil && c.atUnackedLimitLocked() {
		c.Reached("unacknowledged bytes within MemoryBytesMax", c.unackedBytes) // tells the operator
	}
	return d
}

// countLocked adds a delivery to the counts of unacknowledged messages if n is 1, and removes it if n is -1.
func (ch *Channel) countLocked(d *delivery, n int) {
	if d.k != nil {
		d.k.unacked += n
		ch.consumerUnacked += n
	}
	if d.stored != nil {
		ch.c.unackedBytes += n * d.size
	}
}

// Ack acknowledges a delivery. With multiple it acknowledges all deliveries up to tag, and tag 0 means all. It does not
// wait for the brokers.
func (ch *Channel) Ack(_ context.Context, tag uint64, multiple bool) error {
	return ch.acknowledge(tag, multiple, accept)
}

// Nack is like Ack, but requeues the messages if again is set, and otherwise makes dead letters of them.
func (ch *Channel) Nack(_ context.Context, tag uint64, multiple, again bool) error {
	if again {
		return ch.acknowledge(tag, multiple, requeue)
	}
	return ch.acknowledge(tag, multiple, reject)
}

func (ch *Channel) acknowledge(tag uint64, multiple bool, v verdict) error {
	ch.c.b.mu.Lock()
	defer ch.c.b.mu.Unlock()
	i, found := slices.BinarySearchFunc(ch.unacked, tag, func(d *delivery, tag uint64) int { return cmp.Compare(d.tag, tag) })
	from, to := i, i+1
	switch {
	case multiple && tag == 0:
		from, to = 0, len(ch.unacked)
	case !found:
		return ch.c.reply(Refuse(PreconditionFailed, "unknown delivery tag %d", tag))
	case multiple:
		from = 0
	}

	ack := acknowledgement{slices.Clone(ch.unacked[from:to]), v}
	if from == 0 {
		clear(ch.unacked[:to])
		ch.unacked = ch.unacked[to:]
	} else {
		ch.unacked = slices.Delete(ch.unacked, from, to)
	}

	if !ch.transactional {
		ch.applyVerdictLocked(ack)
	} else if len(ack.deliveries) > 0 {
		ch.tx.acknowledgements = append(ch.tx.acknowledgements, ack)
	}
	return nil
}

// applyVerdictLocked applies a verdict to deliveries that are no longer in unacked.
func (ch *Channel) applyVerdictLocked(ack acknowledgement) {
	c := ch.c
	wasAtLimit := c.atUnackedLimitLocked()
	bySource := make(map[*source][]*item, 1)
	for _, d := range ack.deliveries {
		ch.countLocked(d, -1)
		if d.timeout != nil {
			d.timeout.Stop()
			d.timeout = nil
		}
		bySource[d.s] = append(bySource[d.s], d.item)
	}

	// Freed global credit goes to the consumer whose turn it is, before the settled messages' queues can use it. But
	// requeued messages must be back in their queues first, or newer messages would overtake them.
	sharesCredit := ch.globalPrefetch > 0
	if sharesCredit && ack.verdict != requeue {
		ch.dispatchLocked()
	}

	for s, all := range bySource {
		switch ack.verdict {
		case accept:
			c.b.counters.acknowledged.Add(int64(len(all)))
			s.acceptLocked(all, c)
		case requeue:
			s.requeueLocked(all, c)
		case reject:
			for _, it := range all {
				s.deadLetterItemLocked(it, topology.Rejected, c)
			}
		}
		s.dispatchLocked()
	}

	if wasAtLimit { // the connection's limit has held up its other channels too
		c.dispatchLocked()
	} else if sharesCredit && ack.verdict == requeue {
		ch.dispatchLocked()
	}
}

// Settle waits until the brokers have saved the connection's verdicts, or until the messages' locks are lost.
func (ch *Channel) Settle(ctx context.Context) error {
	return ch.c.reply(ch.c.await(ctx, func() bool { return ch.c.unsavedVerdicts == 0 }))
}

// Recover requeues all deliveries. As in RabbitMQ, they cannot be sent to the same consumers instead.
func (ch *Channel) Recover(ctx context.Context, again bool) error {
	if !again {
		return Refuse(NotImplemented, "requeue=false")
	}
	ch.c.b.mu.Lock()
	ch.recoverLocked()
	ch.c.b.mu.Unlock()
	return ch.Settle(ctx)
}

// SelectConfirms makes the channel call Handler.Confirm for later publications.
func (ch *Channel) SelectConfirms() error {
	if ch.transactional {
		return Refuse(PreconditionFailed, "cannot switch from tx to confirm mode")
	}
	ch.c.b.mu.Lock()
	defer ch.c.b.mu.Unlock()
	ch.confirms = true
	return nil
}
