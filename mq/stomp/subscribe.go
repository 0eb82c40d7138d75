package stomp

import (
	"crypto/rand"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// STOMP has subscriptions, while package exchange has consumers that share the delivery tags of one channel.
//
// The invariant is that each unacknowledged delivery belongs to one subscription until it is settled or requeued.
// subscribe declares the queue if necessary, and starts a consumer. Deliver records each tag in the subscription. After
// an UNSUBSCRIBE or the deletion of the queue, requeueEnded requeues the deliveries that remain.
//
// An error made by refusal rejects only the frame, and one made by fatal ends the connection.

const (
	// subscriptionsMax bounds a connection's subscriptions, with those of its temporary queues.
	subscriptionsMax = 2047
	// idBytesMax bounds the id of a subscription or a transaction.
	idBytesMax = 1 << 10
	// A subscription's key is idPrefix and its id or, without an id, destinationPrefix and its destination. The key is
	// also the consumer's tag.
	idPrefix, destinationPrefix = "T_", "Q_"
	// idSeparator parts the key, the session and the delivery tag in a message-id.
	idSeparator = "@@"
)

// ackMode is the header "ack" of a SUBSCRIBE.
type ackMode string

const (
	ackAuto       ackMode = "auto"
	ackCumulative ackMode = "client"
	ackIndividual ackMode = "client-individual"
)

// subscription is a consumer of the connection's channel.
type subscription struct {
	key           string
	destination   destination
	queue         string
	mode          ackMode
	lastTagBefore uint64   // the last delivery tag before its start; an earlier subscription may have had its key
	unsettled     []uint64 // delivery tags, rising; guarded by the connection's mutex
	deleted       bool     // the queue is gone; guarded likewise
	pendingAcks   int      // of open transactions; belongs to the reading goroutine
}

// keyOf returns the key of the subscription that a SUBSCRIBE or an UNSUBSCRIBE names.
func keyOf(f *frame.Frame) (string, error) {
	durable, err := isDurable(f, false)
	id, hasID := f.Get("id")
	destination, hasDestination := f.Get("destination")
	switch {
	case err != nil:
		return "", err
	// Ids with this prefix are reserved for the subscriptions of resolveReplyTo.
	case strings.HasPrefix(id, string(kindTemp)+"/") || len(id) > idBytesMax:
		return "", refusal("Invalid id", "id %.64q begins with %s/, or has more than %d bytes", id, kindTemp, idBytesMax)
	case hasID:
		return idPrefix + id, nil
	case durable:
		return "", refusal("Missing Header", "a durable subscription needs the header id")
	case hasDestination:
		return destinationPrefix + destination, nil
	}
	return "", refusal("Missing destination or id", "%s needs the header id or destination", f.Command)
}

// nameInKey returns the id or the destination in a key. Both prefixes have the same length.
func nameInKey(key string) string { return key[len(idPrefix):] }

func (c *conn) subscription(key string) *subscription {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.subscriptions[key]
}

func (c *conn) subscribe(f *frame.Frame) error {
	s, prefetch, err := subscriptionOf(f)
	if err != nil {
		return err
	}

	arguments, err := argumentsOf(f, consumerArguments)
	if err != nil {
		return err
	}
	if c.subscription(s.key) != nil {
		return fatal("Duplicated subscription identifier", "the connection has a subscription %q already", nameInKey(s.key))
	}
	if err := c.checkSubscriptionsMax(); err != nil {
		return err
	}

	if err := c.prepareQueue(f, s); err != nil {
		c.dropUnnamedQueue(f, s)
		return err
	}
	if err := c.startDeliveries(f, s, prefetch, arguments); err != nil {
		c.dropUnnamedQueue(f, s)
		return err
	}
	return nil
}

// hasOwnQueue reports whether the subscription reads an exchange, through a queue that the gateway declares for it.
func (s *subscription) hasOwnQueue() bool {
	return s.destination.kind == kindTopic || s.destination.kind == kindExchange
}

// prepareQueue declares the queue that a subscription reads, if its kind of destination calls for that.
func (c *conn) prepareQueue(f *frame.Frame, s *subscription) (err error) {
	switch {
	case s.hasOwnQueue():
		s.queue, err = c.bindOwnQueue(f, s.destination)
		return err
	case s.destination.kind == kindQueue:
		return c.declare(f, s.queue)
	case describesQueue(f):
		return refusal(invalidHeader, "a subscription to %s declares no queue, so it cannot have headers that describe one", s.destination.kind)
	}
	return nil
}

// startDeliveries starts the consumer of a SUBSCRIBE, and sends the frame's receipt after those of earlier frames.
func (c *conn) startDeliveries(f *frame.Frame, s *subscription, prefetch int, arguments amqpfield.Table) error {
	id, wantsReceipt := f.Get("receipt")
	if wantsReceipt {
		if err := c.flushAndSendReceipts(c.ctx); err != nil {
			return err
		}
	}

	const global = false // the limit is the next consumer's own
	c.channel.Qos(prefetch, global)
	return c.consume(s, arguments, func() {
		if wantsReceipt { // before the first MESSAGE
			c.receiptLocked(id)
		}
	})
}

// dropUnnamedQueue deletes the own queue of a failed subscription if the queue has a random name. No later frame could
// reach that queue, and the connection may go on.
func (c *conn) dropUnnamedQueue(f *frame.Frame, s *subscription) {
	if !s.hasOwnQueue() || s.queue == "" {
		return
	}
	if _, findable := findableQueue(f, s.destination); !findable {
		_ = c.deleteQueue(s.queue) // the client is told the first error
	}
}

func (c *conn) deleteQueue(name string) error {
	const ifUnused, ifEmpty = false, false
	_, err := c.channel.DeleteQueue(c.ctx, name, ifUnused, ifEmpty)
	return err
}

// subscriptionOf parses and checks the headers of a SUBSCRIBE.
func subscriptionOf(f *frame.Frame) (s *subscription, prefetch int, err error) {
	s = &subscription{mode: ackAuto}
	if s.destination, err = destinationOf(f); err != nil {
		return nil, 0, err
	}
	if s.key, err = keyOf(f); err != nil {
		return nil, 0, err
	}

	s.queue = s.destination.key
	for _, h := range f.Headers {
		switch h.Name {
		case "ack":
			s.mode = ackMode(h.Value)
			if s.mode != ackAuto && s.mode != ackCumulative && s.mode != ackIndividual {
				err = refusal(invalidHeader, "header ack is %.64q, want auto, client or client-individual", h.Value)
			}
		case "prefetch-count":
			var n int64
			n, err = parseNumber(h, 0, math.MaxUint16)
			prefetch = int(n)
		case "x-queue-name":
			if s.destination.exchange == "" || h.Value == "" || len(h.Value) > amqpfield.ShortMax {
				err = refusal(invalidHeader, "header x-queue-name is for %s and %s, and has 1 to %d bytes", kindTopic, kindExchange, amqpfield.ShortMax)
			}
		case "selector":
			if h.Value != "" {
				err = refusal(invalidHeader, "the gateway has no selectors: subscribe to a pattern under %s", kindTopic)
			}
		}
		if err != nil {
			return nil, 0, err
		}
	}
	return s, prefetch, nil
}

func (c *conn) checkSubscriptionsMax() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.subscriptions) >= subscriptionsMax {
		c.session.Reached("subscriptions of a connection", subscriptionsMax)
		return refusal(limitExceeded, "the connection has %d subscriptions and temporary queues", subscriptionsMax)
	}
	return nil
}

// consume starts a subscription. It calls startedLocked before the first delivery.
func (c *conn) consume(s *subscription, arguments amqpfield.Table, startedLocked func()) error {
	spec := exchange.ConsumerSpec{Queue: s.queue, Tag: s.key, NoAck: s.mode == ackAuto, Arguments: arguments}
	return c.channel.Consume(c.ctx, spec, func(string) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.subscriptions[s.key] = s
		s.lastTagBefore = c.mu.delivered
		startedLocked()
	})
}

// bindOwnQueue declares and binds the queue of a subscription to an exchange. It returns the queue's name once the
// queue exists, even if the binding fails.
func (c *conn) bindOwnQueue(f *frame.Frame, d destination) (string, error) {
	name, findable := findableQueue(f, d)
	if !findable {
		name = subscriptionQueue(d, rand.Text())
	}
	// RabbitMQ's queue of a /topic is never exclusive by default. Ours is if no other connection could find it: it then
	// needs no Kafka topic, and ends with a gateway that dies.
	spec, err := queueSpec(f, exchange.QueueSpec{Name: name, Exclusive: d.kind == kindExchange || !findable, AutoDelete: true})
	if err != nil {
		return "", err
	}
	if err := c.channel.DeclareExchange(c.ctx, exchange.ExchangeSpec{Name: d.exchange, Passive: true}); err != nil {
		return "", err // checking the exchange first leaves no queue behind
	}
	if _, err := c.channel.DeclareQueue(c.ctx, spec); err != nil {
		return "", err
	}
	return name, c.channel.Bind(c.ctx, exchange.BindingSpec{Source: d.exchange, Destination: name, Key: d.key})
}

// findableQueue returns the name of a subscription's own queue, and whether a later subscription can find the queue by
// that name: if the frame names the queue, or is durable. keyOf has already validated the headers.
func findableQueue(f *frame.Frame, d destination) (string, bool) {
	if name, found := f.Get("x-queue-name"); found {
		return name, true
	}
	id, _ := f.Get("id")
	durable, _ := isDurable(f, false)
	return subscriptionQueue(d, id), durable
}

// resolveReplyTo returns the name of the connection's queue for a /temp-queue, and any other reply-to as it is. The
// first use declares the queue, and subscribes to it with the reply-to as the id.
func (c *conn) resolveReplyTo(replyTo string) (string, error) {
	if !strings.HasPrefix(replyTo, string(kindTemp)+"/") {
		return replyTo, nil
	}
	if s := c.subscription(idPrefix + replyTo); s != nil {
		return s.queue, nil
	}
	if err := c.checkSubscriptionsMax(); err != nil {
		return "", err
	}
	queue, err := c.channel.DeclareQueue(c.ctx, exchange.QueueSpec{Exclusive: true, AutoDelete: true})
	if err != nil {
		return "", err
	}
	err = c.consume(&subscription{key: idPrefix + replyTo, queue: queue.Name, mode: ackAuto}, nil, func() {})
	if err != nil {
		_ = c.deleteQueue(queue.Name) // the client is told the first error
	}
	return queue.Name, err
}

func (c *conn) unsubscribe(f *frame.Frame) error {
	key, err := keyOf(f)
	if err != nil {
		return err
	}

	s := c.subscription(key)
	if s == nil {
		return refusal("No subscription found", "the connection has no subscription %.300q", nameInKey(key))
	}
	if err := c.channel.Cancel(c.ctx, key); err != nil {
		return err
	}

	c.mu.Lock()
	c.endLocked(key)
	c.mu.Unlock()
	if err := c.requeueEnded(); err != nil {
		return err
	}

	// An UNSUBSCRIBE with the header durable ends a /topic subscription for good: it deletes the subscription's queue,
	// provided that the frame names that same queue.
	durable, _ := isDurable(f, false) // keyOf has checked the header
	if !durable || s.destination.kind != kindTopic {
		return nil
	}
	if name, _ := findableQueue(f, s.destination); name != s.queue {
		return nil
	}
	return c.deleteQueue(s.queue)
}

// endLocked removes a subscription, and leaves its unsettled deliveries to requeueEnded.
func (c *conn) endLocked(key string) {
	if s := c.mu.subscriptions[key]; s != nil {
		delete(c.mu.subscriptions, key)
		c.mu.ended = append(c.mu.ended, s)
	}
}

// Cancel tells the client that a subscription has lost its queue.
func (c *conn) Cancel(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.mu.subscriptions[key]; s != nil {
		s.deleted = true
		c.endLocked(key)
		c.replyLocked((&failure{
			summary: "Server cancelled subscription", detail: "queue '" + s.queue + "' has been deleted",
			headers: []frame.Header{{Name: "subscription", Value: nameInKey(key)}},
		}).frame())
	}
}

// requeueEnded requeues the messages of ended subscriptions, which no ACK can name any more. It skips a subscription
// while an open transaction has acknowledgements for it.
func (c *conn) requeueEnded() error {
	var tags []uint64
	c.mu.Lock()
	canRequeue := func(s *subscription) bool { return s.pendingAcks == 0 }
	for _, s := range c.mu.ended {
		if s.deleted || c.declared[s.queue].AutoDelete {
			c.forgetDeclaration(s.queue) // the next SEND must declare the queue again
		}
		if canRequeue(s) {
			tags = append(tags, s.unsettled...)
		}
	}
	c.mu.ended = slices.DeleteFunc(c.mu.ended, canRequeue)
	c.mu.Unlock()

	const multiple, requeue = false, true
	for _, tag := range tags {
		if err := c.channel.Nack(c.ctx, tag, multiple, requeue); err != nil {
			return err
		}
	}
	return nil
}

// Deliver queues a MESSAGE. It returns false to pause the connection's deliveries until the writer resumes them.
func (c *conn) Deliver(d exchange.Delivery) (more bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.mu.subscriptions[d.Consumer]
	c.mu.delivered = d.Tag
	if c.mu.deliveriesEnded && s.mode != ackAuto { // the end of the connection requeues it
		return false
	}

	f := frame.Frame{Command: "MESSAGE", Headers: make([]frame.Header, 0, 8), Body: d.Body}
	if id, hasID := strings.CutPrefix(s.key, idPrefix); hasID {
		f.Add("subscription", id)
	}

	messageID := s.key + idSeparator + c.id + idSeparator + strconv.FormatUint(d.Tag, 10)
	f.Add("destination", formatDestination(d.Exchange, d.RoutingKey))
	f.Add("message-id", messageID)
	f.Add("redelivered", strconv.FormatBool(d.Redelivered))
	if s.mode != ackAuto {
		s.unsettled = append(s.unsettled, d.Tag)
		if c.version == frame.V12 {
			f.Add("ack", messageID)
		}
	}

	addProperties(&f, d.Properties)
	c.outputLocked(&f)
	c.mu.paused = c.mu.deliveriesEnded || c.mu.paused || c.isBacklog(len(c.mu.out))
	return !c.mu.paused
}
