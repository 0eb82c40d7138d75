package exchange

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// consumer is a subscription of a channel to a queue.
type consumer struct {
	ch               *Channel
	q                *queue
	s                *source
	tag              string
	znode            string // empty for an exclusive queue
	turn, priority   int64
	noAck, exclusive bool
	prefetch         int
	timeoutMillis    int64

	unacked int
	lastTag uint64    // of its latest delivery
	checked time.Time // when the gateway last checked the user's right to the queue
}

// bytes estimates the consumer's memory.
func (k *consumer) bytes() int { return consumerBytes + 2*len(k.tag) }

// creditLocked returns how many messages the consumer takes now.
func (k *consumer) creditLocked() int {
	ch, c := k.ch, k.ch.c
	if k.s.receiver == nil && time.Until(c.user.consumedUntil) > 0 {
		c.throttleLocked()
		return 0
	}
	switch {
	case c.paused || (k.q.options().SingleActive && !k.activeLocked()):
		return 0
	case ch.globalPrefetch > 0 && ch.consumerUnacked >= ch.globalPrefetch && k.q != ch.replies: // also with noAck
		return 0
	case k.noAck:
		return creditWindow
	case k.s.receiver != nil && c.atUnackedLimitLocked():
		c.throttleLocked()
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

// activeLocked reports whether the consumer is its queue's oldest.
func (k *consumer) activeLocked() bool {
	if k.q.exclusive() {
		return k.s.consumers[0] == k
	}
	for _, other := range k.q.b.catalog.consumers[k.q.def.ID] {
		if other.Turn < k.turn {
			return false
		}
	}
	return true
}

func (k *consumer) deliverLocked(it *item) {
	d := k.ch.newDeliveryLocked(it, k, k.noAck)
	k.lastTag = d.Tag
	if k.ch.starved == k {
		k.ch.starved = nil
	}
	d.Consumer = k.tag
	if !k.ch.handler.Deliver(d) {
		k.ch.c.paused = true
	}
	if it.stored == nil || k.ch.c.usesGatewayLogin() {
		k.recheckLocked()
	}
}

// endLocked stops the deliveries to the consumer. The caller then unregisters it.
func (k *consumer) endLocked() {
	s := k.s
	delete(k.ch.consumers, k.tag)
	k.ch.c.account.Release(k.bytes())
	s.consumers = slices.DeleteFunc(s.consumers, func(other *consumer) bool { return other == k })
	k.q.used = time.Now()
	s.lastUsed = k.q.used
	k.q.b.sweeper.sweepSoon()
	if k.ch.replies == k.q {
		k.ch.replies = nil
		k.q.endLocked()
	}
	s.dispatchLocked()
	if s.receiver != nil && len(s.consumers) == 0 && !s.ended {
		s.giveBackLocked(s.drainLocked(), k.ch.c)
	}
}

// Consume starts a consumer. It calls ok as it would a method of the Handler, before the first delivery.
func (ch *Channel) Consume(ctx context.Context, spec ConsumerSpec, ok func(tag string)) error {
	c, b := ch.c, ch.c.b
	k := &consumer{ch: ch, tag: spec.Tag, noAck: spec.NoAck, exclusive: spec.Exclusive, prefetch: ch.prefetch, checked: time.Now()}
	if k.tag == "" {
		k.tag = "amq.ctag-" + rand.Text()
	}
	return c.do(ctx, func(ctx context.Context) (err error) {
		b.mu.Lock()
		taken, consumers := ch.consumers[k.tag] != nil, 0
		for other := range c.channels {
			consumers += len(other.consumers)
		}
		b.mu.Unlock()
		if err := c.admitConsumer(k, spec.Queue); err != nil {
			return err
		}
		switch {
		case taken:
			return Refuse(NotAllowed, "attempt to reuse consumer tag '%s'", k.tag)
		case consumers >= consumersMax:
			c.Reached("consumers of a connection", consumersMax)
			return Refuse(PreconditionFailed, "the connection has %d consumers, which is the limit", consumers)
		case spec.Queue == replyTo:
			k.q, err = ch.openReplies(ctx, spec.NoAck)
		default:
			k.q, err = ch.use(ctx, spec.Queue, mq.ACLRead)
		}
		if err != nil {
			return err
		}
		var invalid *topology.ArgumentError
		if k.priority, k.timeoutMillis, invalid = k.q.options().ConsumerOptions(spec.Arguments); invalid != nil {
			return invalidArgument(invalid, k.q.String())
		}
		if !k.q.exclusive() {
			if err = b.register(ctx, k); err == nil {
				err = k.q.awaitOtherSources(ctx, sourceKey{c.user, false})
			}
		}
		if err == nil {
			err = k.start(ok)
		}
		if err != nil {
			return errors.Join(err, b.unregister(ctx, k))
		}
		return nil
	})
}

// admitConsumer returns an error if the budget has no space for a consumer and its receiver. A refusal after its
// registration would delete an auto-delete queue.
func (c *Connection) admitConsumer(k *consumer, queue string) error {
	bytes := k.bytes()
	if q := c.b.catalog.queue(c.info.VirtualHost, cmp.Or(oneLine(queue), k.ch.lastQueue)); q != nil && !q.exclusive() {
		bytes += q.receiverBytes()
	}

	trial := c.NewAccount()
	defer trial.Close()
	return trial.Grant(bytes)
}

// consumersMax bounds the consumers of a connection.
const consumersMax = 10_000

func (k *consumer) start(ok func(tag string)) (err error) {
	ch, q := k.ch, k.q
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	if ch.stopped {
		return errStopped
	}
	if k.s, err = q.sourceLocked(ch.c.user, false); err != nil {
		return err
	}
	others := k.s.consumers
	conflicts := len(others) > 0 && (k.exclusive || others[0].exclusive)
	if q.exclusive() && conflicts {
		return inExclusiveUse(q)
	}
	ch.c.account.Charge(k.bytes())
	ch.consumers[k.tag], k.s.consumers = k, append(k.s.consumers, k)
	q.cachedCount = 0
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

// register makes the consumer of a shared queue known to all gateways.
func (b *backend) register(ctx context.Context, k *consumer) error {
	q := k.q
	if err := k.ch.c.checkSpace(topology.ConsumersDir, topology.Znode{}); err != nil {
		return err
	}
	return b.catalog.changeQueue(ctx, q, func(lock *znodeLock, e *entry) error {
		if k.exclusive || q.options().SingleActive || q.hasExclusiveConsumer() {
			if err := b.reclaimConsumers(ctx, q); err != nil {
				return err
			}
		}

		conflict := k.exclusive && q.options().SingleActive
		b.mu.Lock()
		for _, other := range b.catalog.consumers[q.def.ID] {
			k.turn = max(k.turn, other.Turn+1)
			conflict = conflict || k.exclusive || other.Exclusive
		}
		b.mu.Unlock()
		if conflict {
			return inExclusiveUse(q)
		}

		var writes []zk.Op
		if def := *e.Queue; !def.Consumed && (def.AutoDelete || q.options().ExpiresMillis != topology.None) {
			def.Consumed = true
			writes = append(writes, b.znodes.stateOp(def, topology.Ready))
		}
		k.znode = rand.Text()
		z := topology.Znode{Consumer: &topology.Consumer{QueueID: q.def.ID, Connection: k.ch.c.info.ID, Tag: k.tag, Exclusive: k.exclusive, Turn: k.turn}}
		writes = append(writes, b.znodes.createOp(topology.ConsumersDir, k.znode, z, zk.Ephemeral))
		if err := lock.release(writes...); err != nil {
			return err
		}
		return b.catalog.sync(ctx)
	})
}

// unregister removes the znode of a consumer that has ended. It deletes an auto-delete queue that has no other
// consumer.
func (b *backend) unregister(ctx context.Context, k *consumer) error {
	q := k.q
	if q.exclusive() {
		if q.def.AutoDelete && q.consumers() == 0 && b.catalog.queue(q.def.VirtualHost, q.def.Name) == q {
			return b.deleteQueue(ctx, nil, q)
		}
		return nil
	}
	if k.znode == "" {
		return nil
	}
	if !q.def.AutoDelete {
		q.awaitSurplus(ctx)
	}
	mayBeDeleted := q.def.AutoDelete || q.options().ExpiresMillis != topology.None
	if !mayBeDeleted || b.catalog.queue(q.def.VirtualHost, q.def.Name) != q {
		return b.znodes.remove(topology.ConsumersDir, k.znode)
	}

	lock := b.znodes.lockOf(topology.QueuesDir, q.znode())
	if lock.tryAcquire(zk.DeleteOp(b.znodes.Path(topology.ConsumersDir, k.znode), zk.AnyVersion)) != nil {
		if err := b.znodes.remove(topology.ConsumersDir, k.znode); err != nil { // the lock's holder may be waiting for that
			return err
		}
	}
	return b.maintainQueue(ctx, lock, q.znode())
}

// awaitSurplus waits until the receivers have given back what they have fetched for the queue's only or active
// consumer, which has ended. Otherwise the next one would get the messages out of order.
func (q *queue) awaitSurplus(ctx context.Context) {
	q.b.mu.Lock()
	until := q.surplusUntilLocked(sourceKey{})
	last := (q.consumersLocked() == 1 || q.options().SingleActive) && !q.gone
	q.b.mu.Unlock()
	if last && time.Until(until) > 0 {
		ctx, cancel := context.WithDeadline(ctx, until)
		defer cancel()
		_, _ = q.count(ctx, true) // called only for its wait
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
		ch.c.finish(ctx, func(ctx context.Context) error {
			return errors.Join(ch.c.await(ctx, func() bool { return ch.c.settling == 0 }), b.unregister(ctx, k))
		})
	}
	return nil
}

// Get takes one message, if one is ready. It calls ok as it would a method of the Handler, with the number of the
// messages that are left.
func (ch *Channel) Get(ctx context.Context, name string, noAck bool, ok func(d Delivery, left int)) (found bool, _ error) {
	c, b := ch.c, ch.c.b
	err := c.do(ctx, func(ctx context.Context) error {
		q, err := ch.use(ctx, name, mq.ACLRead)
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
		if err == nil && ch.stopped {
			err = errStopped
		}
		if found = err == nil; found {
			ok(ch.newDeliveryLocked(taken[0], nil, noAck), left)
		} else {
			taken[0].s.giveBackLocked(taken, c)
		}
		return err
	})
	return found, err
}

func (ch *Channel) takeOne(ctx context.Context, q *queue, noAck bool) ([]*item, error) {
	c, b := ch.c, ch.c.b
	b.mu.Lock()
	full := c.atUnackedLimitLocked()
	throttle := time.Until(c.user.consumedUntil)
	b.mu.Unlock()

	if full && !noAck && !q.exclusive() {
		return nil, Refuse(PreconditionFailed, "the unacknowledged messages exceed the connection's share of the gateway's MemoryBytesMax")
	}
	err := b.touch(ctx, q)
	if err == nil && !q.exclusive() {
		err = cmp.Or(q.awaitNewConsumer(ctx), q.awaitOtherSources(ctx, sourceKey{c.user, true}))
	} else if err == nil && throttle > 0 {
		err = retry.Sleep(ctx, throttle)
	}
	if err != nil {
		return nil, err
	}

	taken, err := q.take(ctx, c.user, 1)
	if len(taken) > 0 || err != nil || q.exclusive() {
		return taken, err
	}

	// A receiver of this gateway may be about to give messages back.
	if !b.slowCounts.isSlow() {
		if n, err := q.count(ctx, true); n == 0 {
			return nil, err
		}
	}
	return q.takeDespiteLocks(ctx, c.user)
}

// receiverStartTime is how long a Get gives way to a new consumer, whose receiver must first join its share group.
const receiverStartTime = time.Second

// awaitNewConsumer waits while a consumer that has just started takes messages, and the queue has some. In RabbitMQ it
// would have got those at once, and before any later Get.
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

		if ready, err := q.count(ctx, false); ready == 0 {
			return err
		}
		if err := retry.Sleep(ctx, lockBackoff.Delay(attempts)); err != nil {
			return err
		}
	}
	return nil
}

// replyTo is the name of the pseudo-queue of direct replies. A channel that consumes it gets an exclusive queue without
// a znode, whose name tells its gateway and its id.
const replyTo = "amq.rabbitmq.reply-to"

func (ch *Channel) openReplies(ctx context.Context, noAck bool) (*queue, error) {
	c, b := ch.c, ch.c.b
	if !noAck {
		return nil, Refuse(PreconditionFailed, "reply consumer cannot acknowledge")
	}
	if err := c.needName(ctx, mq.ACLRead, replyTo); err != nil {
		return nil, err
	}
	q := b.replyQueue(c.info.VirtualHost, replyTo+"."+b.id+"."+rand.Text())
	b.mu.Lock()
	defer b.mu.Unlock()
	if ch.replies != nil {
		return nil, Refuse(PreconditionFailed, "reply consumer already set")
	}
	ch.replies = q
	b.catalog.queues[q.def.ID] = q
	q.ownLocked(c)
	return q, nil
}

// replyQueue returns a queue that stands for the address of direct replies, or nil if name is no such address.
func (b *backend) replyQueue(vhost, name string) *queue {
	address, isReply := strings.CutPrefix(name, replyTo+".")
	gateway, _, ok := strings.Cut(address, ".")
	if !isReply || !ok {
		return nil
	}
	q := b.newQueue(&topology.Queue{ID: topology.Key(vhost, name), VirtualHost: vhost, Name: name, Gateway: gateway}, nil)
	q.resource = topology.QueueTopic(b.cfg.Name, vhost, replyTo, false)
	return q
}
