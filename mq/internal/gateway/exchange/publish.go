package exchange

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// A publication may go to several queues, which store their copies independently and at different speeds.
//
// Invariant: a channel confirms publications in order, and only after every copy has an outcome.
//  1. prepare validates the message, and route finds and authorizes its destinations.
//  2. send waits for flow control, and appends the publication to Channel.pending.
//  3. put passes each copy to a topic, to a local exclusive queue, or to another gateway.
//  4. confirmLocked confirms the finished publications at the head of Channel.pending.

var (
	// errOverflow is a queue's refusal under x-overflow.
	errOverflow = errors.New("the queue has reached its limit of length")
	errMemory   = errors.New("an exclusive queue has reached its share of Config.MemoryBytesMax")
	// errOversized is for a message that no gateway can write. Only a Kafka client can have put it into a queue.
	errOversized = errors.New("the message is larger than a gateway's records can be")
	// errDeleted is for a message that has come too late to keep its queue from a deletion with if-empty.
	errDeleted = errors.New("the queue was deleted as empty")
)

// transitTime is the least time to live in a queue with consumers. Even the first message in the queue may need that
// long to reach a consumer.
const transitTime = 200 * time.Millisecond

// encodedMessage is a message with its record headers, size and expiration, which are computed once for all its queues.
type encodedMessage struct {
	*Message
	headers    []mq.Header
	size       int
	expiration int64
}

func encodeMessage(m *Message) *encodedMessage {
	s := &encodedMessage{Message: m, headers: m.recordHeaders()}
	s.size = m.sizeIn(s.headers)
	s.expiration, _ = topology.Expiration(&m.Properties) // checked when it was published
	return s
}

// ttlIn returns the message's time to live in a queue, or None.
func (m *encodedMessage) ttlIn(q *queue) int64 {
	if ttl := q.options().TTLMillis; ttl != topology.None && (m.expiration == topology.None || ttl < m.expiration) {
		return ttl
	}
	return m.expiration
}

// publication is a message on its way to its queues.
type publication struct {
	*encodedMessage
	mandatory bool
	targets   []target
	delaying  []*topology.Exchange

	number        uint64 // 0 without confirms
	pendingCopies int    // copies without an outcome
	err           error
	// copiedBytes is the size of its copies in the buffers of producers. stalledBytes is the part of it that
	// awaitCopies no longer waits for.
	copiedBytes, stalledBytes int
}

// target is a queue that gets a publication. delegated is set if the publisher may not write the queue. The gateway
// then writes the message, with the right that the binding's creator has delegated.
type target struct {
	q         *queue
	delegated bool
}

// Publish routes a message, and takes ownership of it. It blocks only while too many publications are in flight, or
// while the user is over a quota.
func (ch *Channel) Publish(ctx context.Context, m *Message, mandatory bool) error {
	c := ch.c
	if err := ch.prepare(m); err != nil {
		return err
	}

	p, err := c.route(ctx, m)
	if err != nil {
		return c.reply(err)
	}

	p.mandatory = mandatory
	if !ch.transactional {
		return c.reply(ch.send(ctx, p))
	}

	c.b.mu.Lock()
	defer c.b.mu.Unlock()
	size := p.size + 16*(len(p.targets)+len(p.delaying))
	if err := c.reserveMessageLocked(size, false); err != nil {
		return AsError(err)
	}
	ch.tx.publications = append(ch.tx.publications, p)
	ch.tx.bytes = ch.tx.bytes + size
	return nil
}

// prepare checks a client's message, and makes the changes that the broker makes.
func (ch *Channel) prepare(m *Message) (err error) {
	c, p := ch.c, &m.Properties
	if len(m.Body) > c.b.cfg.MessageBytesMax {
		return Refuse(PreconditionFailed, "message size %d is larger than configured max size %d", len(m.Body), c.b.cfg.MessageBytesMax)
	}
	if (p.UserID != "" || p.Zero&amqpfield.HasUserID != 0) && p.UserID != c.info.User {
		return Refuse(PreconditionFailed, "user_id property set to '%s' but authenticated user was '%s'", p.UserID, c.info.User)
	}
	if _, err := topology.Expiration(p); err != nil {
		return Refuse(PreconditionFailed, "invalid expiration '%s': %v", p.Expiration, err)
	}
	if _, err := copyKeys(p.Headers, "CC"); err != nil {
		return err
	}
	if m.bcc, err = copyKeys(p.Headers, "BCC"); err != nil {
		return err
	}

	m.setHeaders(p.Headers.Without("BCC"))
	if p.ReplyTo != replyTo {
		return nil
	}

	c.b.mu.Lock()
	defer c.b.mu.Unlock()
	if ch.replies == nil {
		return Refuse(PreconditionFailed, "fast reply consumer does not exist")
	}
	p.ReplyTo = ch.replies.def.Name
	return nil
}

// route finds the destinations of a client's message. If the user may not take some hops, it routes again without them.
func (c *Connection) route(ctx context.Context, m *Message) (*publication, error) {
	if err := c.b.catalog.ensureFresh(ctx); err != nil {
		return nil, err
	}
	if err := c.needExchange(ctx, mq.ACLWrite, m.Exchange); err != nil {
		return nil, err
	}

	for w := (hopAuthorizer{c: c, m: m}); ; {
		x, queues, delaying := c.b.route(c.info.VirtualHost, m.Exchange, m, w.openLocked)
		if x == nil {
			return nil, notFound("exchange", m.Exchange, c.info.VirtualHost)
		} else if x.Internal {
			return nil, Refuse(AccessRefused, "cannot publish to internal %s", describe("exchange", x.Name, x.VirtualHost))
		}
		if open, err := w.check(ctx); err != nil {
			return nil, err
		} else if open {
			targets, err := w.targets(ctx, queues)
			return &publication{encodedMessage: encodeMessage(m), targets: targets, delaying: delaying}, err
		}
	}
}

// route returns the named exchange, or nil, and the queues and delaying exchanges that a message reaches from there. It
// calls open under the mutex.
func (b *backend) route(vhost, name string, m *Message, open func(topology.Hop) bool) (x *topology.Exchange, targets []*queue, delaying []*topology.Exchange) {
	keys := append(m.visibleKeys(), m.bcc...)
	b.mu.Lock()
	defer b.mu.Unlock()
	if x = b.catalog.table.Exchanges[topology.Name{VirtualHost: vhost, Name: name}]; x == nil {
		return nil, nil, nil
	}

	defs, delaying := b.catalog.table.Route(x, keys, m.Properties.Headers, open)
	for _, def := range defs {
		if q := b.catalog.queues[def.ID]; q != nil {
			targets = append(targets, q)
		}
	}

	for _, key := range keys {
		q := b.replyQueue(vhost, key)
		if q != nil && q.def.Gateway == b.id {
			q = b.catalog.queues[q.def.ID]
		}
		if q != nil && x.Name == "" && b.catalog.entries[topology.GatewaysDir][q.def.Gateway] != nil {
			targets = append(targets, q)
		}
	}
	return x, targets, delaying
}

// send puts a publication into its queues.
func (ch *Channel) send(ctx context.Context, p *publication) error {
	c, b, targets := ch.c, ch.c.b, p.targets
	c.account.Charge(p.size) // the Intake or the transaction has admitted it
	var throttle time.Duration
	err := c.await(ctx, func() bool {
		throttle = time.Until(c.user.producedUntil)
		if slices.ContainsFunc(targets, func(t target) bool { return ch.copies[target{t.q, !t.delegated}] > 0 }) {
			return false // the user's right has changed, and two producers keep no order
		}
		withinLimits := c.pending < pendingMax && c.pendingBytes < pendingBytesMax
		return c.pendingBytes < SmallBytes || (withinLimits && !c.account.Tight())
	})
	if err == nil && throttle > 0 {
		err = retry.Sleep(ctx, throttle)
	}
	if err != nil {
		c.account.Release(p.size)
		return err
	}

	done := func(err error) {
		p.pendingCopies--
		if err != nil {
			p.err = err
		}
		ch.confirmLocked()
	}

	b.mu.Lock()
	if ch.confirms {
		ch.published++
		p.number = ch.published
	}

	p.pendingCopies, ch.pending = len(targets)+len(p.delaying)+1, append(ch.pending, p)
	c.pending = c.pending + 1
	c.pendingBytes = c.pendingBytes + p.size
	if len(targets)+len(p.delaying) == 0 {
		b.counters.unroutable.Add(1)
		if p.mandatory && !ch.closed {
			ch.handler.Return(p.Message)
		}
	}

	for _, t := range targets {
		ch.copies[t]++
		if t.q.exclusive() || (t.delegated && c.user != b.own) {
			b.quotas.chargeProducedLocked(c.user, p.size-p.overhead())
		}
	}
	done(nil)
	b.mu.Unlock()

	for i, t := range targets {
		if i > 0 && !t.q.exclusive() && c.account.Tight() {
			ctx = b.ctx // the other queues get the message even if its publisher leaves during the wait
			c.awaitCopies(ctx, p)
		}
		c.putCopy(ctx, p, t, done)
	}

	for _, x := range p.delaying {
		b.delays.delay(ctx, x, c.principal, p.Message, done)
	}
	return nil
}

// copyWaitMax is how long a queue that does not respond holds up a publication's copies for other queues.
const copyWaitMax = time.Second

// awaitCopies lets a large publication have one copy at a time in the producers, while memory is tight.
func (c *Connection) awaitCopies(ctx context.Context, p *publication) {
	ctx, cancel := context.WithTimeout(ctx, copyWaitMax)
	defer cancel()
	err := c.await(ctx, func() bool { return p.copiedBytes-p.stalledBytes < SmallBytes || !c.account.Tight() })
	if err != nil {
		c.b.mu.Lock()
		p.stalledBytes = p.copiedBytes
		c.b.mu.Unlock()
	}
}

// putCopy passes a publication to one of its queues. The copy that a producer makes for a shared queue counts in the
// budget.
func (c *Connection) putCopy(ctx context.Context, p *publication, t target, done func(error)) {
	writer := c.user
	if t.delegated {
		writer = c.b.own
	}
	if t.q.exclusive() {
		t.q.put(ctx, put{writer, p.encodedMessage, done})
		return
	}

	c.b.mu.Lock()
	p.copiedBytes += p.size
	c.b.mu.Unlock()

	c.account.Charge(p.size)
	t.q.put(ctx, put{writer, p.encodedMessage, func(err error) {
		p.copiedBytes -= p.size
		c.account.Release(p.size)
		c.changedLocked()
		done(err)
	}})
}

// confirmLocked reports the outcomes of the oldest publications, as far as they have one.
func (ch *Channel) confirmLocked() {
	c := ch.c
	for run := 0; len(ch.pending) > 0 && ch.pending[0].pendingCopies == 0; {
		p := ch.pending[0]
		ch.pending[0], ch.pending = nil, ch.pending[1:]
		c.pending = c.pending - 1
		c.pendingBytes = c.pendingBytes - p.size
		c.account.Release(p.size)
		for _, t := range p.targets {
			ch.copies[t]--
			if ch.copies[t] == 0 {
				delete(ch.copies, t)
			}
		}
		c.changedLocked()
		declined := errors.Is(p.err, errOverflow) || errors.Is(p.err, errDeleted)
		if p.err == nil {
			c.b.counters.published.Add(1)
		} else {
			c.b.counters.refused.Add(1)
			if !declined {
				c.b.warnOfCluster("cannot put a message into a queue", p.err, "exchange", p.Exchange, "key", p.RoutingKey)
			}
		}
		ch.tx.failed = ch.tx.failed || p.err != nil

		unexpected := p.err != nil && !declined && !errors.Is(p.err, errMemory)
		nextSucceeded := len(ch.pending) > 0 && ch.pending[0].pendingCopies == 0 && ch.pending[0].err == nil
		switch {
		case ch.closed:
		case p.err != nil && AsError(p.err).Code == AccessRefused:
			ch.failLocked(p.err)
		case p.number == 0 && unexpected:
			ch.failLocked(p.err) // there is no other way to tell the client
		case p.number == 0 || ch.failed:
		case nextSucceeded && p.err == nil:
			run++
		default:
			ch.handler.Confirm(p.number, run > 0, p.err == nil)
			run = 0
		}
	}
}

// Flush waits until the channel's publications have their outcomes.
func (ch *Channel) Flush(ctx context.Context) error {
	return ch.c.reply(ch.c.await(ctx, func() bool { return len(ch.pending) == 0 }))
}

// put is a copy of a message for one queue.
type put struct {
	user *user
	*encodedMessage
	// done is called once, under the mutex, with nil when the queue has the message or is deleted.
	done func(error)
}

// put appends a message to the queue. Those of one goroutine keep their order.
func (q *queue) put(ctx context.Context, p put) {
	b, done := q.b, p.done
	p.done = func(err error) { q.reportLocked(done, err) }
	b.mu.Lock()
	switch {
	case b.mu.closed:
		p.done(errLeft)
	case q.gone:
		p.done(nil)
	case q.exclusive() && q.def.Gateway != b.id:
		b.forwarder.forwardLocked(q, p)
	case q.exclusive():
		p.done(q.appendInMemoryLocked(p.encodedMessage))
	case p.ttlIn(q) == 0 && q.consumersLocked() == 0 && !p.dead: // dead letters that multiply must wait in topics
		q.deadLetterLocked(p.Message, topology.Expired, origin{done: func() { p.done(nil) }})
	case q.options().Limited():
		q.putLimitedLocked(p)
	default:
		defer q.store(ctx, p)
	}
	b.mu.Unlock()
}

// reportLocked tells the outcome of a put. While the queue is closing, a success waits for the outcome of the deletion,
// whose count may have missed the message.
func (q *queue) reportLocked(done func(error), err error) {
	q.cachedCount = 0
	switch {
	case err != nil || !q.closing:
		done(err)
	case q.gone:
		done(errDeleted)
	default:
		q.withheldOutcomes = append(q.withheldOutcomes, done)
	}
}

// reportWithheldLocked tries again to report the withheld outcomes. It is called after q.closing or q.gone has changed.
func (q *queue) reportWithheldLocked() {
	withheld := q.withheldOutcomes
	q.withheldOutcomes = nil
	for _, done := range withheld {
		q.reportLocked(done, nil)
	}
}

// appendInMemoryLocked appends a message to an exclusive queue of this gateway.
func (q *queue) appendInMemoryLocked(m *encodedMessage) error {
	s := q.exclusiveSourceLocked()
	o := q.options()
	if s == nil {
		return nil
	}

	s.expireLocked()
	full := o.Overflow != topology.DropHead && o.Exceeded(int64(len(s.ready)+1), s.readyBodyBytes+int64(len(m.Body)))
	if full && (len(s.ready) > 0 || !s.hasCreditLocked()) {
		q.deadLetterRefusedLocked(m)
		return errOverflow
	}

	deliveredNow := len(s.ready) == 0 && s.hasCreditLocked()
	if q.owner.reserveMessageLocked(m.size, deliveredNow) != nil {
		return errMemory
	}

	s.received++
	it := &item{Message: m.Message, s: s, size: m.size, priority: o.Priority(m.Properties.Priority), number: s.received}
	if ttl := m.ttlIn(q); ttl != topology.None {
		it.expires = time.Now().Add(millis(ttl))
	}

	if deliveredNow { // even if its time to live is 0
		s.nextConsumerLocked().deliverLocked(it)
		return nil
	}
	s.pushLocked(it)
	s.dispatchLocked()
	return nil
}

// store appends a message to a shared queue's topic.
func (q *queue) store(ctx context.Context, p put) {
	b := q.b
	r := &mq.Record{Topic: topology.LevelTopic(q.def.Topic, q.options().Level(p.Properties.Priority)), Value: p.Body, Headers: p.headers}
	if r.Value == nil {
		r.Value = []byte{}
	}

	ttl := p.ttlIn(q)
	if ttl != topology.None {
		if q.consumers() > 0 {
			ttl = max(ttl, transitTime.Milliseconds())
		}
		r.Headers = withTTL(r.Headers, max(ttl, 1))
	}

	done := func(_ *mq.Record, err error) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if q.gone && !b.mu.closed {
			err = nil
		}
		if errors.Is(err, mq.ErrUnknownTopicOrPartition) || errors.Is(err, mq.ErrMessageTooLarge) {
			q.markBrokenLocked()
		} else if err == nil && ttl != topology.None {
			q.noteExpiryLocked(millis(ttl))
		}
		if err == nil && r.Offset == 0 {
			b.topicChecker.checkSoonLocked(q, r.Topic)
		}
		p.done(err)
	}

	if err := p.user.producer.Send(ctx, r, done); errors.Is(err, mq.ErrMessageTooLarge) {
		done(r, errOversized)
	} else if err != nil {
		done(r, err)
	}
}
