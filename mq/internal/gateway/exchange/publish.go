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
//  1. prepare validates the message, and newPublication finds and authorizes its destinations.
//  2. send waits for flow control, and appends the publication to Channel.pending.
//  3. put passes each copy to a topic, to a local exclusive queue, or to another gateway (put.go).
//  4. confirmLocked confirms the finished publications at the head of Channel.pending.
//
// In a transaction, steps 2 to 4 wait for the commit. A shared queue is a topic, while an exclusive queue lives in one
// gateway's memory. The mutex is backend.mu.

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
	mandatory     bool
	transactional bool
	targets       []target
	delaying      []*topology.Exchange // the x-delayed-message exchanges that it has reached, which route it later

	confirmNumber uint64 // 0 without confirms
	pendingCopies int    // copies without an outcome
	err           error
	bufferedBytes int // the size of its copies in the buffers of producers
	stalledBytes  int // the part of bufferedBytes that awaitCopies no longer waits for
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

	p, err := c.newPublication(ctx, m)
	if err != nil {
		return c.reply(err)
	}

	p.mandatory = mandatory
	p.transactional = ch.transactional
	if !ch.transactional {
		return c.reply(ch.send(ctx, p))
	}

	// Keep the publication until the commit, if the gateway's memory budget allows that.
	c.b.mu.Lock()
	defer c.b.mu.Unlock()
	const destinationBytes = 16 // the memory of one element of targets or delaying, at most
	size := p.size + destinationBytes*(len(p.targets)+len(p.delaying))
	const deliveredNow = false
	if err := c.reserveMessageLocked(size, deliveredNow); err != nil {
		return AsError(err)
	}
	ch.tx.publications = append(ch.tx.publications, p)
	ch.tx.bytes += size
	return nil
}

// prepare checks a client's message, and makes the changes that the broker makes.
func (ch *Channel) prepare(m *Message) (err error) {
	c, p := ch.c, &m.Properties
	if len(m.Body) > c.b.cfg.MessageBytesMax {
		return Refuse(PreconditionFailed, "message size %d is larger than configured max size %d", len(m.Body), c.b.cfg.MessageBytesMax)
	}
	hasUserID := p.UserID != "" || p.Zero&amqpfield.HasUserID != 0 // Zero lists properties that are present but empty
	if hasUserID && p.UserID != c.info.User {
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
	// The pseudo-queue of RabbitMQ's direct reply-to is replaced with the name of the channel's own reply queue.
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

// newPublication routes a client's message. Routing holds the mutex, and so cannot ask the brokers for rights. So its
// steps ("hops") to exchanges and queues are checked afterwards. If some are closed, it routes again without them.
func (c *Connection) newPublication(ctx context.Context, m *Message) (*publication, error) {
	if err := c.b.catalog.ensureFresh(ctx); err != nil {
		return nil, err
	}
	if err := c.needExchange(ctx, mq.ACLWrite, m.Exchange); err != nil {
		return nil, err
	}

	hops := hopAuthorizer{c: c, m: m} // takes a hop for open until check has found it closed
	for {
		x, queues, delaying := c.b.route(c.info.VirtualHost, m.Exchange, m, hops.openLocked)
		if x == nil {
			return nil, notFound("exchange", m.Exchange, c.info.VirtualHost)
		}
		if x.Internal {
			return nil, Refuse(AccessRefused, "cannot publish to internal %s", describe("exchange", x.Name, x.VirtualHost))
		}
		if len(delaying) > 0 {
			if _, err := topology.ParseDelay(m.Properties.Headers); err != nil {
				return nil, Refuse(PreconditionFailed, "invalid %s: %v", topology.DelayHeader, err)
			}
		}
		if allAllowed, err := hops.check(ctx); err != nil {
			return nil, err
		} else if allAllowed {
			targets, err := hops.targets(ctx, queues)
			return &publication{encodedMessage: encodeMessage(m), targets: targets, delaying: delaying}, err
		}
	}
}

// route returns the named exchange, or nil, and the queues and delaying exchanges that a message reaches from there. It
// takes only the hops that open allows, and calls open under the mutex.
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

	// The default exchange also routes to the addresses of direct replies, which are not in the table.
	for _, key := range keys {
		q := b.replyQueue(vhost, key)
		if q == nil || x.Name != "" {
			continue
		}
		if q.def.Gateway == b.id { // q only stands for the address, and this gateway has the real queue, if any
			q = b.catalog.queues[q.def.ID]
		}
		if q != nil && b.catalog.entries[topology.GatewaysDir][q.def.Gateway] != nil { // its gateway must still be registered
			targets = append(targets, q)
		}
	}
	return x, targets, delaying
}

func (ch *Channel) send(ctx context.Context, p *publication) error {
	c, b := ch.c, ch.c.b
	c.account.Charge(p.size) // cannot fail: the memory budget was checked when the message arrived
	if err := ch.awaitFlowControl(ctx, p); err != nil {
		c.account.Release(p.size)
		return err
	}

	done := func(err error) { // called under the mutex, once for each copy
		p.pendingCopies--
		if err != nil {
			p.err = err
		}
		ch.confirmLocked()
	}

	b.mu.Lock()
	ch.addPendingLocked(p)
	ch.confirmLocked() // a publication without destinations is finished already
	b.mu.Unlock()

	for i, t := range p.targets {
		if i > 0 && !t.q.exclusive() && c.account.Tight() { // each copy for a topic takes more memory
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

// awaitFlowControl waits until the connection may have another publication in flight, and the user's quota allows it.
// Memory is "tight" when three quarters of the gateway's budget, or of the connection's share, are in use. Even then a
// connection may have SmallBytes in flight.
func (ch *Channel) awaitFlowControl(ctx context.Context, p *publication) error {
	c := ch.c
	// Delegated copies go through the gateway's Kafka producer, and others through the user's. Two producers keep no
	// order, so after a change of the user's rights, the copies that took the other way must finish first.
	otherProducerBusy := func(t target) bool { return ch.pendingByTarget[target{t.q, !t.delegated}] > 0 }

	var throttle time.Duration
	err := c.await(ctx, func() bool {
		throttle = time.Until(c.user.produceThrottledUntil)
		if slices.ContainsFunc(p.targets, otherProducerBusy) {
			return false
		}
		withinLimits := c.pending < pendingMax && c.pendingBytes < pendingBytesMax
		return c.pendingBytes < SmallBytes || (withinLimits && !c.account.Tight())
	})
	if err != nil || throttle <= 0 {
		return err
	}
	return retry.Sleep(ctx, throttle)
}

// addPendingLocked numbers and counts a publication. It returns a mandatory one without destinations to the client.
func (ch *Channel) addPendingLocked(p *publication) {
	c, b := ch.c, ch.c.b
	if ch.confirms {
		ch.published++
		p.confirmNumber = ch.published
	}

	p.pendingCopies = len(p.targets) + len(p.delaying)
	ch.pending = append(ch.pending, p)
	c.pending++
	c.pendingBytes += p.size
	if p.pendingCopies == 0 {
		b.counters.unroutable.Add(1)
		if p.mandatory && !ch.closed {
			ch.handler.Return(p.Message)
		}
	}

	for _, t := range p.targets {
		ch.pendingByTarget[t]++
		bypassesBrokersQuota := t.q.exclusive() || (t.delegated && c.user != b.own) // no broker sees this user write
		if bypassesBrokersQuota {
			b.quotas.chargeProducedLocked(c.user, p.size-p.overhead()) // overhead is memory beyond the record
		}
	}
}

// copyWaitMax is how long a queue that does not respond holds up a publication's copies for other queues.
const copyWaitMax = time.Second

// awaitCopies lets a large publication have one copy at a time in the producers, while memory is tight.
func (c *Connection) awaitCopies(ctx context.Context, p *publication) {
	ctx, cancel := context.WithTimeout(ctx, copyWaitMax)
	defer cancel()
	err := c.await(ctx, func() bool { return p.bufferedBytes-p.stalledBytes < SmallBytes || !c.account.Tight() })
	if err != nil { // the buffered copies are stuck, so the next call does not wait for them again
		c.b.mu.Lock()
		p.stalledBytes = p.bufferedBytes
		c.b.mu.Unlock()
	}
}

// putCopy passes a publication to one of its queues. The copy that a producer makes for a shared queue counts in the
// budget.
func (c *Connection) putCopy(ctx context.Context, p *publication, t target, done func(error)) {
	writer := c.user
	if t.delegated {
		writer = c.b.own // the gateway's own user
	}
	if t.q.exclusive() {
		t.q.put(ctx, put{writer, p.encodedMessage, done})
		return
	}

	c.b.mu.Lock()
	p.bufferedBytes += p.size
	c.b.mu.Unlock()

	c.account.Charge(p.size)
	t.q.put(ctx, put{writer, p.encodedMessage, func(err error) {
		p.bufferedBytes -= p.size
		c.account.Release(p.size)
		c.changedLocked()
		done(err)
	}})
}

// confirmLocked reports the outcomes of the finished publications at the head of pending. Consecutive successes share
// one confirm.
func (ch *Channel) confirmLocked() {
	multiple := false
	for ch.headFinishedLocked() {
		p := ch.popPendingLocked()
		if p.failsChannel() {
			ch.failLocked(p.err)
		}
		if p.confirmNumber == 0 || ch.closed || ch.failed {
			continue
		}

		nextSucceeded := ch.headFinishedLocked() && ch.pending[0].err == nil
		if p.err == nil && nextSucceeded {
			multiple = true
			continue
		}
		ch.handler.Confirm(p.confirmNumber, multiple, p.err == nil)
		multiple = false
	}
}

func (ch *Channel) headFinishedLocked() bool {
	return len(ch.pending) > 0 && ch.pending[0].pendingCopies == 0
}

// popPendingLocked removes the oldest publication, frees its share of the flow control, and counts its outcome.
func (ch *Channel) popPendingLocked() *publication {
	c := ch.c
	p := ch.pending[0]
	ch.pending[0] = nil
	ch.pending = ch.pending[1:]
	c.pending--
	c.pendingBytes -= p.size
	c.account.Release(p.size)
	for _, t := range p.targets {
		ch.pendingByTarget[t]--
		if ch.pendingByTarget[t] == 0 {
			delete(ch.pendingByTarget, t)
		}
	}
	c.changedLocked()

	if p.err == nil {
		c.b.counters.published.Add(1)
		return p
	}
	c.b.counters.refused.Add(1)
	if !p.declined() {
		c.b.warnOfCluster("cannot put a message into a queue", p.err, "exchange", p.Exchange, "key", p.RoutingKey)
	}
	if p.transactional {
		ch.tx.failed = true
	}
	return p
}

// declined reports whether a queue has refused the publication by its own rules, which is no fault.
func (p *publication) declined() bool {
	return errors.Is(p.err, errOverflow) || errors.Is(p.err, errDeleted)
}

// failsChannel reports whether the publication's outcome closes its channel. A missing right always does. Without
// confirms an unexpected error does too, because there is no other way to tell the client.
func (p *publication) failsChannel() bool {
	if p.err == nil {
		return false
	}
	unexpected := !p.declined() && !errors.Is(p.err, errMemory)
	return AsError(p.err).Code == AccessRefused || (p.confirmNumber == 0 && unexpected)
}

// Flush waits until the channel's publications have their outcomes.
func (ch *Channel) Flush(ctx context.Context) error {
	return ch.c.reply(ch.c.await(ctx, func() bool { return len(ch.pending) == 0 }))
}
