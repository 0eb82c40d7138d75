package exchange

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file checks what a client may do. Rights are Kafka ACLs on topics: a queue goes by its topic (queue.resource),
// and an exchange by the name of a topic that does not exist. Connection.principal says whose ACLs apply, and is empty
// for the gateway's own. Connection.user is the login with which the gateway talks to the brokers for that client.
//
// The methods whose names begin with need check one exchange or queue. hopAuthorizer checks a message's whole route.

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

// needToConsume checks the right to read a queue. Under the gateway's login the brokers do not see the principal, so it
// then also checks what they would: the topic of each further priority level, and the queue's share group.
func (c *Connection) needToConsume(ctx context.Context, q *queue) error {
	if err := c.needQueue(ctx, mq.ACLRead, q); err != nil {
		return err
	}
	if q.exclusive() || !c.usesGatewayLogin() { // an exclusive queue is in memory, without topics or a group
		return nil
	}

	for level := 1; level < q.options().Levels(); level++ {
		if err := c.need(ctx, mq.ACLRead, "queue", q.def.Name, topology.LevelTopic(q.resource, level)); err != nil {
			return err
		}
	}
	const cacheRefusal = false                                                      // a new right works at once
	shareGroup := rightsKey{principal: c.principal, topic: q.resource, group: true} // it has the topic's name
	for _, op := range groupNeeds {                                                 // Read and DescribeConfigs
		ok, err := c.b.rights.permitsKey(ctx, c.user, shareGroup, op, cacheRefusal)
		if err != nil {
			return err
		}
		if !ok {
			return Refuse(AccessRefused, "read access to %s refused for user '%s': it needs %s on the group %s", q, c.info.User, op, q.resource)
		}
	}
	return nil
}

// recheckLocked is called after a delivery that no broker has authorized: one from memory, or under the gateway's
// login. Once in a checkPeriod it asks in the background whether the user may still read, and fails the channel if not.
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

// hopAuthorizer authorizes the route of a client's message. A hop is one step of that route, to an exchange or a queue.
// Routing holds the backend's mutex, and so cannot ask the brokers. The work therefore has three steps:
//  1. Routing calls openLocked for each hop, which notes the hop and lets it pass unless it is known to be closed.
//  2. check asks the brokers about the noted hops. If it closes one, the caller routes again.
//  3. targets decides under whose login the message is written to each queue that it has reached.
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
	case w.m.Exchange == "":
		return true // published to the default exchange: targets checks the right to the queue
	case h.Exchange != nil && h.Exchange.Name == "":
		return true // a hop into the default exchange: the next hop, to the queue, is checked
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

// check reports whether all hops that were taken since its last call are open. If the publisher may not write a hop's
// destination, the outcome depends on who has created the hop, by a binding or by naming an alternate exchange:
//  1. Nobody: another exchange has passed the message on to the default exchange. The hop is closed.
//  2. Another user, who has thereby delegated their own right to write. The hop stays open.
//  3. The publisher. The message is refused.
func (w *hopAuthorizer) check(ctx context.Context) (open bool, _ error) {
	c, b := w.c, w.c.b
	closedBefore := len(w.closed)
	const cacheRefusal = true // or each message over a delegated hop would cost a request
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
		case !k.hasCreator: // case 1
			w.closed[k] = true
			b.warn("does not route a message through the default exchange to a queue that its publisher may not write",
				mq.ErrTopicAuthorizationFailed, "exchange", w.m.Exchange, "topic", k.topic, "publisher", c.principal,
				"cure", "grant that user Write on the topic with an ACL")
		case k.creator != c.principal: // case 2
			w.delegated[k.topic] = true
		default: // case 3; need asks the brokers again, since the refusal may be from the cache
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
		targets[i] = target{q: q, delegated: w.delegated[topic]}
		if w.m.Exchange == "" {
			if err := w.c.need(ctx, mq.ACLWrite, "queue", q.def.Name, topic); err != nil {
				return nil, err
			}
		}
	}
	return targets, nil
}

// resourceFor returns the topic by which ACLs name the queue for a message. Each priority level has its own topic.
func (q *queue) resourceFor(m *Message) string {
	if q.exclusive() {
		return q.resource
	}
	return topology.LevelTopic(q.resource, q.options().Level(m.Properties.Priority))
}
