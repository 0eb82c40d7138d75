package exchange

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// This file has the life of an AMQP or STOMP consumer:
//
//  1. Consume adds it to a source, the part of a queue that hands messages to consumers in this gateway.
//  2. The source asks how many messages the consumer takes (creditLocked), and delivers them (deliverLocked).
//  3. Cancel stops the deliveries (endLocked), and cleans up (unregister).
//
// The steps differ for the two kinds of queues:
//
//	                 exclusive queue           shared queue
//	messages         in this gateway's memory  in Kafka topics
//	source.receiver  nil                       the mq.Queue that fetches from the brokers
//	consumers        known only here           each has an ephemeral znode (register)
//
// Throughout, k is a consumer, c its connection, and b the backend: the gateway's state, whose mutex the Locked methods
// need. b.catalog is the gateway's copy of the znodes, and so has the consumers of all gateways.

// consumer is a subscription of a channel to a queue.
type consumer struct {
	ch            *Channel
	q             *queue
	s             *source
	tag           string
	znode         string // empty for an exclusive queue
	joinOrder     int64  // higher than that of the queue's earlier consumers; Turn in the znode
	priority      int64  // x-priority
	noAck         bool
	mustBeAlone   bool // AMQP's exclusive consumer, which a queue of either kind can have
	prefetch      int
	timeoutMillis int64

	unacked         int
	lastServed      uint64 // the tag of its latest delivery
	rightsCheckedAt time.Time
}

// bytes estimates the consumer's memory.
func (k *consumer) bytes() int { return consumerBytes + 2*len(k.tag) }

// Consume starts a consumer. It calls ok with the consumer's tag before the first delivery. Like the methods of the
// Handler, ok runs under the backend's mutex.
func (ch *Channel) Consume(ctx context.Context, spec ConsumerSpec, ok func(tag string)) error {
	c := ch.c
	k := &consumer{ch: ch, tag: spec.Tag, noAck: spec.NoAck, mustBeAlone: spec.Exclusive, prefetch: ch.prefetch, rightsCheckedAt: time.Now()}
	if k.tag == "" {
		k.tag = "amq.ctag-" + rand.Text()
	}
	return c.do(ctx, func(ctx context.Context) (err error) {
		if err := c.admitConsumer(k, spec.Queue); err != nil {
			return err
		}
		if err := ch.checkNewConsumer(k.tag); err != nil {
			return err
		}

		if spec.Queue == replyTo { // the pseudo-queue of RabbitMQ's direct reply-to
			k.q, err = ch.openReplies(ctx, spec.NoAck)
		} else {
			k.q, err = ch.useQueue(ctx, spec.Queue, mq.ACLRead)
		}
		if err != nil {
			return err
		}
		var invalid *topology.ArgumentError
		if k.priority, k.timeoutMillis, invalid = k.q.options().ConsumerOptions(spec.Arguments); invalid != nil {
			return invalidArgument(invalid, k.q.String())
		}

		if err := k.start(ctx, ok); err != nil {
			return errors.Join(err, k.unregister(ctx))
		}
		return nil
	})
}

// consumersMax bounds the consumers of a connection.
const consumersMax = 10_000

// checkNewConsumer returns an error if the channel uses a tag already, or the connection has consumersMax consumers.
func (ch *Channel) checkNewConsumer(tag string) error {
	c := ch.c
	c.b.mu.Lock()
	taken := ch.consumers[tag] != nil
	consumers := 0
	for other := range c.channels {
		consumers += len(other.consumers)
	}
	c.b.mu.Unlock()

	if taken {
		return Refuse(NotAllowed, "attempt to reuse consumer tag '%s'", tag)
	}
	if consumers >= consumersMax {
		c.Reached("consumers of a connection", consumersMax)
		return Refuse(PreconditionFailed, "the connection has %d consumers, which is the limit", consumers)
	}
	return nil
}

// admitConsumer returns an error if the memory budget has no space for a consumer and its receiver. It charges nothing;
// start does. A refusal in start would be too late, since the unregister after it deletes an auto-delete queue.
func (c *Connection) admitConsumer(k *consumer, queue string) error {
	bytes := k.bytes()
	name := cmp.Or(oneLine(queue), k.ch.lastQueue) // in AMQP, no name means the channel's last declared queue
	if q := c.b.catalog.queue(c.info.VirtualHost, name); q != nil && !q.exclusive() {
		bytes += q.receiverBytes()
	}

	trial := c.NewAccount()
	defer trial.Close()
	return trial.Grant(bytes)
}

// start registers the consumer, calls ok, and begins the deliveries. After an error the caller unregisters it.
func (k *consumer) start(ctx context.Context, ok func(tag string)) (err error) {
	ch, q := k.ch, k.q
	if !q.exclusive() {
		if err := k.register(ctx); err != nil {
			return err
		}
		// Each user has its own source. Another one may still hold older messages, which it must give back first.
		if err := q.awaitOtherSources(ctx, sourceKey{user: ch.c.user}); err != nil {
			return err
		}
	}

	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	if ch.stopped {
		return errStopped
	}
	if k.s, err = q.sourceLocked(sourceKey{user: ch.c.user}); err != nil {
		return err
	}
	// For a shared queue, register has already checked for exclusive consumers, in all gateways.
	others := k.s.consumers
	conflicts := len(others) > 0 && (k.mustBeAlone || others[0].mustBeAlone)
	if q.exclusive() && conflicts {
		return inExclusiveUse(q)
	}
	ch.c.account.Charge(k.bytes())
	ch.consumers[k.tag] = k
	k.s.consumers = append(k.s.consumers, k)
	q.cachedCount = 0 // 0 means that the number of ready messages is unknown
	q.consumerStarted = time.Now()
	ok(k.tag)
	k.s.dispatchLocked()
	return nil
}

var errStopped = Refuse(ChannelError, "the channel is closed")

func inExclusiveUse(q *queue) error { return Refuse(AccessRefused, "%s in exclusive use", q) }

func (q *queue) hasExclusiveConsumer() bool {
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	for _, other := range q.b.catalog.consumers[q.def.ID] {
		if other.Exclusive {
			return true
		}
	}
	return false
}

// register creates the znode that makes the consumer of a shared queue known to all gateways. It checks for conflicts
// while it holds the queue's lock in ZooKeeper; e is the queue's znode.
func (k *consumer) register(ctx context.Context) error {
	q, b := k.q, k.q.b
	if err := k.ch.c.checkSpace(topology.ConsumersDir, topology.Znode{}); err != nil {
		return err
	}
	return b.catalog.changeQueue(ctx, q, func(lock *znodeLock, e *entry) error {
		// Where only one consumer may be active, the znode of a dead gateway's consumer would block the new one. So
		// remove such znodes first.
		if k.mustBeAlone || q.options().SingleActive || q.hasExclusiveConsumer() {
			if err := b.reclaimConsumers(ctx, q); err != nil {
				return err
			}
		}

		conflict := k.mustBeAlone && q.options().SingleActive // such a queue takes no exclusive consumer
		b.mu.Lock()
		for _, other := range b.catalog.consumers[q.def.ID] {
			k.joinOrder = max(k.joinOrder, other.Turn+1)
			conflict = conflict || k.mustBeAlone || other.Exclusive
		}
		b.mu.Unlock()
		if conflict {
			return inExclusiveUse(q)
		}

		var writes []zk.Op
		// Auto-delete and x-expires depend on whether the queue has had a consumer.
		if def := *e.Queue; !def.Consumed && (def.AutoDelete || q.options().ExpiresMillis != topology.None) {
			def.Consumed = true
			writes = append(writes, b.znodes.stateOp(def, topology.Ready))
		}
		k.znode = rand.Text()
		z := topology.Znode{Consumer: &topology.Consumer{QueueID: q.def.ID, Connection: k.ch.c.info.ID, Tag: k.tag, Exclusive: k.mustBeAlone, Turn: k.joinOrder}}
		writes = append(writes, b.znodes.createOp(topology.ConsumersDir, k.znode, z, zk.Ephemeral))
		if err := lock.release(writes...); err != nil { // one transaction makes the writes and frees the lock
			return err
		}
		return b.catalog.sync(ctx)
	})
}

// creditLocked returns how many messages the consumer takes now. If a quota or the memory holds it up,
// retryDeliveriesLocked schedules another attempt.
func (k *consumer) creditLocked() int {
	ch, c := k.ch, k.ch.c
	// Brokers enforce the user's quota on a shared queue. On an exclusive queue the gateway has to.
	overQuota := k.s.receiver == nil && time.Until(c.user.consumeThrottledUntil) > 0
	if overQuota {
		c.retryDeliveriesLocked()
		return 0
	}
	switch {
	case c.paused || (k.q.options().SingleActive && !k.activeLocked()):
		return 0
	case ch.globalPrefetch > 0 && ch.consumerUnacked >= ch.globalPrefetch && k.q != ch.replies:
		return 0 // the channel's limit also stops a consumer with noAck, except that of direct replies
	case k.noAck:
		return creditWindow // the most that any consumer takes at a time
	case k.s.receiver != nil && c.atUnackedLimitLocked(): // its unacknowledged messages take too much memory
		c.retryDeliveriesLocked()
		return 0
	}

	credit := creditWindow
	if k.prefetch > 0 {
		credit = min(credit, k.prefetch-k.unacked)
	}

	if ch.globalPrefetch > 0 {
		credit = min(credit, ch.globalCreditLocked(k))
	}
	return max(credit, 0)
}

// activeLocked reports whether the consumer is its queue's oldest, which x-single-active-consumer makes the active one.
func (k *consumer) activeLocked() bool {
	if k.q.exclusive() {
		return k.s.consumers[0] == k
	}
	for _, other := range k.q.b.catalog.consumers[k.q.def.ID] {
		if other.Turn < k.joinOrder {
			return false
		}
	}
	return true
}

func (k *consumer) deliverLocked(it *item) {
	d := k.ch.newDeliveryLocked(it, k, k.noAck)
	k.lastServed = d.Tag
	if k.ch.starved == k { // the channel has been reserving a credit for this consumer
		k.ch.starved = nil
	}
	d.Consumer = k.tag
	if !k.ch.handler.Deliver(d) {
		k.ch.c.paused = true // the connection takes no more deliveries for now
	}
	// No broker has checked the user's right to read if the message comes from memory, or was fetched under the
	// gateway's own login. The gateway then checks it.
	if it.stored == nil || k.ch.c.usesGatewayLogin() {
		k.recheckLocked()
	}
}

// Cancel ends a consumer, if there is one with the tag. Its deliveries stay unacknowledged.
func (ch *Channel) Cancel(ctx context.Context, tag string) error {
	b := ch.c.b
	b.mu.Lock()
	k := ch.consumers[tag]
	if k != nil {
		k.endLocked()
	}
	b.mu.Unlock()
	if k != nil {
		ch.c.cleanUp(ctx, func(ctx context.Context) error {
			// First let the brokers save the connection's acknowledgements and requeues.
			saveErr := ch.c.await(ctx, func() bool { return ch.c.unsavedVerdicts == 0 })
			return errors.Join(saveErr, k.unregister(ctx))
		})
	}
	return nil
}

// endLocked stops the deliveries to the consumer. The caller then unregisters it.
func (k *consumer) endLocked() {
	s := k.s
	delete(k.ch.consumers, k.tag)
	k.ch.c.account.Release(k.bytes())
	s.consumers = slices.DeleteFunc(s.consumers, func(other *consumer) bool { return other == k })
	k.q.used = time.Now()
	s.lastUsed = k.q.used
	k.q.b.sweeper.sweepSoon() // the queue or the source may be unused now
	// The channel's queue for direct replies ends with its consumer.
	if k.ch.replies == k.q {
		k.ch.replies = nil
		k.q.endLocked()
	}
	s.dispatchLocked()
	// If no consumer is left here, the fetched messages go back to the brokers.
	if s.receiver != nil && len(s.consumers) == 0 && !s.ended {
		s.giveBackLocked(s.drainLocked(), k.ch.c)
	}
}

// unregister removes the znode of a consumer that has ended. It deletes an auto-delete queue that has no other
// consumer.
func (k *consumer) unregister(ctx context.Context) error {
	q, b := k.q, k.q.b
	if q.exclusive() {
		if q.def.AutoDelete && q.consumers() == 0 && q.isInCatalog() {
			return b.deleteExclusive(ctx, q)
		}
		return nil
	}
	if k.znode == "" { // register has not got as far as the znode
		return nil
	}
	if !q.def.AutoDelete {
		q.awaitHandover(ctx)
	}
	mayBeDeleted := q.def.AutoDelete || q.options().ExpiresMillis != topology.None
	if !mayBeDeleted || !q.isInCatalog() {
		return b.znodes.remove(topology.ConsumersDir, k.znode)
	}

	// maintainQueue decides under the queue's lock whether the queue is to be deleted. If that lock is free, one write
	// takes it and removes the consumer's znode. Otherwise the znode is removed first, without the lock.
	lock := b.znodes.lockOf(topology.QueuesDir, q.znode())
	removal := zk.DeleteOp(b.znodes.Path(topology.ConsumersDir, k.znode), zk.AnyVersion)
	if err := lock.tryAcquire(removal); err != nil {
		if err := b.znodes.remove(topology.ConsumersDir, k.znode); err != nil { // the lock's holder may be waiting for that
			return err
		}
	}
	return b.maintainQueue(ctx, lock, q.znode())
}

// awaitHandover is called when a consumer has ended. If that was the queue's only or active consumer, it waits until
// the receivers have given back their surplus: the messages that they have fetched, and no consumer has taken.
// Otherwise the next consumer would get newer messages first.
func (q *queue) awaitHandover(ctx context.Context) {
	q.b.mu.Lock()
	until := q.surplusUntilLocked(exceptNone) // over all of the queue's sources
	// The consumer that has ended still has its znode, so a count of 1 means that it was the only one.
	keepsOrder := (q.consumersLocked() == 1 || q.options().SingleActive) && !q.gone
	q.b.mu.Unlock()
	if keepsOrder && time.Until(until) > 0 {
		ctx, cancel := context.WithDeadline(ctx, until)
		defer cancel()
		_ = q.awaitSurplus(ctx)
	}
}
