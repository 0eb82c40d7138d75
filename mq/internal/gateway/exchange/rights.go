package exchange

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// Rights are Kafka ACLs. A queue is named by its topic, and an exchange by the name of a topic that does not exist.
// Each method whose name begins with need returns AccessRefused if the connection's user lacks a right.
//
// A hop is one step of routing, to an exchange or a queue. The user who creates a hop, by a binding or an alternate
// exchange, delegates their right to write its destination. A queue with priorities has one topic for each level.

// need returns AccessRefused unless the connection's user may do something to the topic of a queue or an exchange.
func (c *Connection) need(ctx context.Context, op mq.ACLOperation, kind, name, topic string) error {
	ok, err := c.b.rights.permits(ctx, c.user, c.principal, op, topic)
	if err != nil || ok {
		return err
	}
	access := "configure"
	if op == mq.ACLRead || op == mq.ACLWrite {
		access = strings.ToLower(string(op))
	}
	return Refuse(AccessRefused, "%s access to %s refused for user '%s': it needs %s on the topic %s",
		access, describe(kind, name, c.info.VirtualHost), c.info.User, op, topic)
}

// needExchange calls need for an exchange. The default exchange needs no right, because the right to the queue decides.
func (c *Connection) needExchange(ctx context.Context, op mq.ACLOperation, name string) error {
	if name == "" {
		return nil
	}
	return c.need(ctx, op, "exchange", name, c.b.exchangeTopic(c.info.VirtualHost, name))
}

// needQueueName calls need for a queue that may not exist.
func (c *Connection) needQueueName(ctx context.Context, op mq.ACLOperation, name string) error {
	return c.need(ctx, op, "queue", name, c.b.queueTopic(c.info.VirtualHost, name))
}

func (c *Connection) needQueue(ctx context.Context, op mq.ACLOperation, q *queue) error {
	return c.need(ctx, op, "queue", q.def.Name, q.resource)
}

// usesGatewayLogin reports whether the brokers see the gateway's login in place of the connection's principal.
func (c *Connection) usesGatewayLogin() bool { return c.user == c.b.own && c.principal != "" }

// needToConsume checks the right to read a queue. If the connection uses the gateway's login, it also checks the
// priority topics and the share group, because the brokers do not see the user.
func (c *Connection) needToConsume(ctx context.Context, q *queue) error {
	if err := c.needQueue(ctx, mq.ACLRead, q); err != nil || q.exclusive() || !c.usesGatewayLogin() {
		return err
	}
	for level := 1; level < q.options().Levels(); level++ {
		if err := c.need(ctx, mq.ACLRead, "queue", q.def.Name, topology.LevelTopic(q.resource, level)); err != nil {
			return err
		}
	}
	const cacheRefusal = false
	for _, op := range groupNeeds {
		if ok, err := c.b.rights.permitsKey(ctx, c.user, rightsKey{principal: c.principal, topic: q.resource, group: true}, op, cacheRefusal); err != nil {
			return err
		} else if !ok {
			return Refuse(AccessRefused, "read access to %s refused for user '%s': it needs %s on the group %s", q, c.info.User, op, q.resource)
		}
	}
	return nil
}

// recheckLocked is called after a delivery for which no broker has checked the user's rights. Once in a checkPeriod it
// asks whether the user may still read the queue, and fails the channel if not.
func (k *consumer) recheckLocked() {
	c, b := k.ch.c, k.q.b
	if c.principal == "" || time.Since(k.rightsCheckedAt) < checkPeriod {
		return
	}
	k.rightsCheckedAt = time.Now()
	b.goLocked(func() {
		if err := c.needToConsume(c.ctx, k.q); err != nil && (AsError(err).Code == AccessRefused || errors.Is(err, mq.ErrSASLAuthenticationFailed)) {
			b.mu.Lock()
			defer b.mu.Unlock()
			k.ch.failLocked(err)
		}
	})
}

// hopAuthorizer authorizes the hops of a client's message. If the publisher may not write a hop's destination, there
// are three cases:
//  1. Another user has created the hop. The message passes, with the right that the creator had at that time.
//  2. The publisher has created the hop. The message is refused.
//  3. No user has created the hop. Routing skips the hop.
//
// Routing holds the mutex, and so cannot ask the brokers. It therefore takes every hop that is not known to be closed,
// and check authorizes those hops afterwards. If check closes a hop, the caller routes again.
type hopAuthorizer struct {
	c         *Connection
	m         *Message
	unchecked []hopKey
	closed    map[hopKey]bool
	delegated map[string]bool // the topics that the message reaches only by another user's right
}

// hopKey is a hop, with the topic by which ACLs name its destination.
type hopKey struct {
	topic      string
	hasCreator bool // false for the hops of the default exchange
	creator    string
}

// openLocked reports whether routing may take a hop. A hop counts as open until check has found it closed.
func (w *hopAuthorizer) openLocked(h topology.Hop) bool {
	b := w.c.b
	k := hopKey{hasCreator: h.Delegated, creator: h.Principal}
	switch {
	case w.m.Exchange == "" || (h.Exchange != nil && h.Exchange.Name == ""):
		return true // the right to the queue decides
	case h.Exchange != nil:
		k.topic = b.exchangeTopic(h.Exchange.VirtualHost, h.Exchange.Name)
	case b.catalog.queues[h.Queue.ID] == nil:
		return true // the queue is not served, so it gets no message anyway
	default:
		k.topic = b.catalog.queues[h.Queue.ID].resourceFor(w.m)
	}
	if !w.closed[k] {
		w.unchecked = append(w.unchecked, k)
	}
	return !w.closed[k]
}

// check reports whether all hops that were taken since its last call are open.
func (w *hopAuthorizer) check(ctx context.Context) (open bool, _ error) {
	c, b := w.c, w.c.b
	closedBefore := len(w.closed)
	const cacheRefusal = true
	for _, k := range w.unchecked {
		ok, err := b.rights.permitsKey(ctx, c.user, rightsKey{asker: c.user.key, principal: c.principal, topic: k.topic}, mq.ACLWrite, cacheRefusal)
		if err != nil {
			return false, err
		}
		if ok {
			continue
		}

		if w.delegated == nil {
			w.delegated = map[string]bool{}
			w.closed = map[hopKey]bool{}
		}
		switch {
		case !k.hasCreator:
			w.closed[k] = true
			b.warn("does not route a message through the default exchange to a queue that its publisher may not write",
				mq.ErrTopicAuthorizationFailed, "exchange", w.m.Exchange, "topic", k.topic, "publisher", c.principal,
				"cure", "give that user the right to write the topic by an ACL")
		case k.creator != c.principal:
			w.delegated[k.topic] = true
		default: // the publisher's own hop; need asks the brokers again, since the refusal may be from the cache
			if err := c.need(ctx, mq.ACLWrite, "a destination of exchange", w.m.Exchange, k.topic); err != nil {
				return false, err
			}
		}
	}
	w.unchecked = nil
	return len(w.closed) == closedBefore, nil
}

// targets decides whether the user or the gateway writes to each queue. It refuses a message to the default exchange if
// the user may not write the queue.
func (w *hopAuthorizer) targets(ctx context.Context, queues []*queue) ([]target, error) {
	targets := make([]target, len(queues))
	for i, q := range queues {
		topic := q.resourceFor(w.m)
		targets[i] = target{q, w.delegated[topic]}
		if w.m.Exchange == "" {
			if err := w.c.need(ctx, mq.ACLWrite, "queue", q.def.Name, topic); err != nil {
				return nil, err
			}
		}
	}
	return targets, nil
}

// resourceFor returns the topic by which ACLs name the queue's level for a message.
func (q *queue) resourceFor(m *Message) string {
	if q.exclusive() {
		return q.resource
	}
	return topology.LevelTopic(q.resource, q.options().Level(m.Properties.Priority))
}
