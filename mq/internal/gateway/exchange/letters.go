package exchange

import (
	"context"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file turns rejected and expired messages into dead letters (deadLetterLocked), and hands them to the
// letterRouter. A message comes from one of two origins, which keeps it until the router calls origin.done:
//
//   - deadLetterItemLocked takes an item: a message that this gateway holds in memory for a queue's consumers. If the
//     queue is shared, that is, a topic with a share group, item.stored is the locked record. Otherwise it is nil.
//   - takeLetterLocked takes a record from the topic to which the Kafka brokers write dead letters (brokerLetters).

// deadLetterItemLocked dead-letters an item, or drops it if the queue has no dead-letter exchange. waiter matters only
// for a drop: the next request of that connection waits until the brokers have saved it.
func (s *source) deadLetterItemLocked(it *item, reason string, waiter *Connection) {
	if s.q.options().DeadLetterExchange == nil || s.q.deletedLocked() {
		s.q.b.counters.dropped.Add(1)
		s.acceptLocked([]*item{it}, waiter)
		return
	}
	// If the source stops before the letter is routed, the record goes back to the brokers, and counts as delivered
	// only if it is in s.rejected. stored.Deliveries includes the fetch by this gateway; it.deliveries is one less
	// until the gateway passes the message to a client.
	reachedClient := it.stored != nil && it.deliveries >= it.stored.Deliveries
	if reachedClient {
		s.rejected[it] = struct{}{}
	}
	s.q.deadLetterLocked(it.Message, reason, origin{transient: it.stored == nil, done: func() {
		delete(s.rejected, it)
		s.acceptLocked([]*item{it}, noWaiter)
	}})
}

// deadLetterLocked sends a message to the queue's dead-letter exchange, or drops it if there is none.
func (q *queue) deadLetterLocked(original *Message, reason string, from origin) {
	o := q.options()
	if o.DeadLetterExchange == nil {
		q.b.counters.dropped.Add(1)
		from.done()
		return
	}

	// As in RabbitMQ, the letter records its history in the header x-death, and loses its expiration.
	m := *original
	p := &m.Properties
	death := topology.Death{
		Queue: q.def.Name, Reason: reason, Exchange: m.Exchange, RoutingKeys: m.visibleKeys(), Expiration: p.Expiration, Seconds: time.Now().Unix(),
	}
	m.setHeaders(death.Record(p.Headers, m.dead))
	p.Expiration = ""
	p.Zero = p.Zero &^ amqpfield.HasExpiration // the property is absent, not present and empty
	m.Exchange = *o.DeadLetterExchange
	m.dead = true
	if o.DeadLetterKey != nil {
		m.RoutingKey = *o.DeadLetterKey
		m.bcc = nil
		m.setHeaders(p.Headers.Without("CC"))
	}

	// The rights of the queue's declarer (Principal) apply. Admitted waives them for an exchange that a policy names.
	env := envelope{VirtualHost: q.def.VirtualHost, Exchange: m.Exchange, Principal: q.def.Principal, Admitted: o.LettersByPolicy, DiedIn: q.def.Name}
	env.Served = from.servedBefore // the destinations that an earlier attempt has dealt with

	if o.LettersByPolicy && m.Exchange == "" && o.DeadLetterKey != nil { // the policy alone has chosen the queue
		env.Principal = "" // the gateway's own rights apply
	}
	if o.KeepsLetters { // the letter waits while it has no route, or its next queue is full
		env.AtLeastOnceID = q.def.ID
	}
	q.b.letters.enqueueLocked(&letter{envelope: env, message: &m, origin: from})
}

// brokerLetters is the topic of the dead letters that the brokers make: the messages that expire in shared queues with
// a dead-letter exchange, and those that an mq.Queue rejects. Every gateway takes part in routing them.
type brokerLetters struct {
	topic  string
	own    *user
	topics *topicAdmin
	reader *letterReader
}

// ensureTopic creates the topic of the letters, and lets it take dead letters. The topic may exist without that setting
// if it was deleted, and a receiver has created it again.
func (l *brokerLetters) ensureTopic(ctx context.Context) error {
	const takesLetters = "errors.deadletterqueue.group.enable"
	if on, err := l.topics.settingIsOn(ctx, l.topic, takesLetters); on || err != nil {
		return err
	}
	if err := l.topics.ensure(ctx, l.own, l.topic); err != nil {
		return err
	}
	return l.own.kafka.AlterTopicConfigs(ctx, l.topic, mq.ConfigChange{Name: takesLetters, Value: "true"})
}

// readLettersLocked makes the gateway read the letters that the brokers write, if the queue can have any.
func (q *queue) readLettersLocked() {
	if !q.exclusive() && q.options().DeadLetterExchange != nil {
		q.b.brokerLetters.reader.startLocked()
	}
}

// takeLetterLocked routes a dead letter that the brokers have made. Its headers name its share group, and so its queue.
func (b *backend) takeLetterLocked(stored *mq.Message, from origin) {
	group, _ := stored.Header(letterGroup)
	reason := topology.Rejected
	if cause, _ := stored.Header(letterCause); strings.HasPrefix(string(cause), "Time to live") {
		reason = topology.Expired
	} else if strings.Contains(string(cause), "delivery count") {
		reason = topology.DeliveryLimit
	}

	def := b.catalog.byTopic[string(group)] // a queue's share group has the name of its topic
	if def == nil {
		b.counters.dropped.Add(1)
		from.done()
		return
	}
	q := b.catalog.queues[def.ID]
	if q == nil { // the queue is being deleted, so a temporary one supplies its options
		q = b.newQueue(def, b.catalog.table.Hosts[def.VirtualHost])
	}
	q.deadLetterLocked(messageOf(def.Name, stored.Headers, stored.Value), reason, from)
}

// awaitRouted waits until a queue's existing dead letters are routed. Routing them needs the queue's znode.
func (l *brokerLetters) awaitRouted(ctx context.Context, group string) error {
	// First the brokers must write the letters. Dying counts the messages for which they have yet to do so.
	err := pollQueue(ctx, func() (bool, error) {
		infos, err := l.own.kafka.Queues(ctx, group)
		return err == nil && infos[0].Dying == 0, err
	})
	if err != nil {
		return err
	}

	// Then the gateways must route them. All queues share the topic, so it may never be empty. It is enough that its
	// oldest letter (Oldest is an age) has arrived over a second after this moment.
	written := time.Now()
	return withQueue(l.own, ownQueue(l.topic), func(letters *mq.Queue) error {
		return pollQueue(ctx, func() (bool, error) {
			// Queue.Info, unlike Client.Queues, counts the letters even if no gateway has begun to read them.
			info, err := letters.Info(ctx)
			onlyNewerLeft := info.Oldest+time.Second < time.Since(written)
			return info.Unfinished() == 0 || onlyNewerLeft, err
		})
	})
}

// pollQueue repeats the check of a queue until it returns true or an error. A queue that does not exist is no error.
func pollQueue(ctx context.Context, check func() (done bool, _ error)) error {
	for attempts := 1; ; attempts++ {
		if done, err := check(); err != nil || done {
			return gateway.Ignore(err, mq.ErrGroupIDNotFound, mq.ErrUnknownTopicOrPartition)
		}
		if err := retry.Sleep(ctx, pollBackoff.Delay(attempts)); err != nil {
			return err
		}
	}
}
