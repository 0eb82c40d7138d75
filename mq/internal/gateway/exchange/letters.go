package exchange

import (
	"context"
	"math"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// deadLetterItemLocked dead-letters an item, or drops it if the queue has no dead-letter exchange. c is as for
// acceptLocked, but does not wait until a dead letter is routed.
func (s *source) deadLetterItemLocked(it *item, reason string, c *Connection) {
	if s.q.options().DeadLetterExchange == nil || (s.q.gone && !s.q.b.mu.closed) {
		s.q.b.br.dropped.Add(1)
		s.acceptLocked([]*item{it}, c)
		return
	}
	if it.stored != nil && it.deliveries >= it.stored.Deliveries {
		s.rejected[it] = struct{}{}
	}
	s.q.deadLetterLocked(it.Message, reason, origin{transient: it.stored == nil, done: func() {
		delete(s.rejected, it)
		s.acceptLocked([]*item{it}, nil)
	}})
}

// deadLetterLocked sends a message to the queue's dead-letter exchange, or drops it if there is none.
func (q *queue) deadLetterLocked(original *Message, reason string, from origin) {
	o := q.options()
	if o.DeadLetterExchange == nil {
		q.b.br.dropped.Add(1)
		from.done()
		return
	}

	m := *original
	p := &m.Properties
	death := topology.Death{
		Queue: q.def.Name, Reason: reason, Exchange: m.Exchange, RoutingKeys: m.visibleKeys(), Expiration: p.Expiration, Seconds: time.Now().Unix(),
	}
	m.setHeaders(death.Record(p.Headers, m.dead))
	p.Expiration = ""
	p.Zero = p.Zero &^ amqpfield.HasExpiration
	m.Exchange = *o.DeadLetterExchange
	m.dead = true
	if o.DeadLetterKey != nil {
		m.RoutingKey = *o.DeadLetterKey
		m.bcc = nil
		m.setHeaders(p.Headers.Without("CC"))
	}

	env := envelope{VirtualHost: q.def.VirtualHost, Exchange: m.Exchange, Principal: q.def.Principal, Admitted: o.LettersByPolicy, Origin: q.def.Name}
	env.Served = from.served
	if o.LettersByPolicy && m.Exchange == "" && o.DeadLetterKey != nil { // the policy alone has chosen the queue
		env.Principal = ""
	}
	if o.KeepsLetters {
		env.KeptFor = q.def.ID
	}
	q.b.queueLetterLocked(&letter{envelope: env, message: &m, origin: from})
}

// lettersTopic is where the brokers put the messages that expire in the shared queues with a dead-letter exchange, and
// those that an mq.Queue rejects. Every gateway takes part in routing them.
func (b *backend) lettersTopic() string { return b.cfg.Name + "--letters" }

// ownQueue returns the queue by which all gateways share the reading of one of their own topics.
func ownQueue(topic string) mq.QueueConfig {
	return mq.QueueConfig{Name: topic, Topic: topic, DeliveriesMax: -1, LockDuration: lockDuration, Credit: 64, IgnoreSuspects: true}
}

// ensureLetters creates the topic of the letters, or mends one that a receiver has created after a deletion.
func (b *backend) ensureLetters(ctx context.Context) error {
	const takesLetters = "errors.deadletterqueue.group.enable"
	if on, err := b.settingIsOn(ctx, b.lettersTopic(), takesLetters); on || err != nil {
		return err
	}
	if err := b.ensureTopic(ctx, b.own, b.lettersTopic()); err != nil {
		return err
	}
	return b.own.kafka.AlterTopicConfigs(ctx, b.lettersTopic(), mq.ConfigChange{Name: takesLetters, Value: "true"})
}

// readLettersLocked makes the gateway read the letters that the brokers write, if the queue can have any.
func (q *queue) readLettersLocked() {
	b := q.b
	if !q.exclusive() && q.options().DeadLetterExchange != nil && !b.mu.readsLetters {
		b.mu.readsLetters = true
		b.goLocked(func() { b.readOwnTopic(b.lettersTopic(), b.ensureLetters, b.takeLetterLocked) })
	}
}

// readOwnTopic passes the records of a topic to takeLocked until the backend ends.
func (b *backend) readOwnTopic(topic string, ensure func(context.Context) error, takeLocked func(stored *mq.Message, from origin)) {
	type recordKey struct{ offset, millis int64 } // offsets begin anew if somebody deletes the topic
	served := map[recordKey][]destination{}       // of the records that were put back; the mutex guards it
	read := func(records *mq.Queue) error {
		settled, heldBytes := int64(0), 0 // the mutex guards them
		for stored, err := range records.Messages(b.ctx) {
			if err != nil {
				return err
			}
			if err := b.ensureFresh(b.ctx); err != nil {
				return err
			}

			account := b.budget.CommonAccount()
			size := overheadBytes + len(stored.Value)
			account.Charge(size)
			settle := func(verdict error) {
				account.Close()
				_ = stored.Settle(cancelled, verdict)
				settled++
				heldBytes -= size
				grantLetters(records, settled, heldBytes, account)
			}
			key := recordKey{stored.Offset, stored.Timestamp.UnixMilli()}
			from := origin{done: func() { settle(nil) }, putBack: func(destinations []destination) {
				if len(served) > 2*locksMax { // other gateways have finished most of them
					clear(served)
				}
				served[key] = destinations
				settle(mq.Postpone(unstoredPause))
			}}

			b.mu.Lock()
			from.served = served[key]
			delete(served, key)
			heldBytes += size
			grantLetters(records, settled, heldBytes, account)
			if stored.Topic == topic {
				takeLocked(stored, from)
			} else { // a receiver also reads the topics of further priorities, which no gateway writes
				b.br.dropped.Add(1)
				from.done()
			}
			b.mu.Unlock()
		}
		return nil
	}

	for failures := 1; b.ctx.Err() == nil; failures++ {
		err := ensure(b.ctx)
		if err == nil {
			err = withQueue(b.own, ownQueue(topic), read)
		}
		b.warnOfCluster("cannot read a topic of its own, and keeps trying", err, "topic", topic)
		_ = retry.Sleep(b.ctx, gateway.Backoff.Delay(failures))
	}
}

// grantLetters lets the reader of an own topic hold only a few large letters while memory is tight.
func grantLetters(records *mq.Queue, settled int64, heldBytes int, account *gateway.Account) {
	total := int64(math.MaxInt64)
	if heldBytes >= 1<<20 && account.Tight() {
		total = settled + 4
	}
	_ = records.Grant(total) // it fails only without QueueConfig.Credit
}

func (b *backend) takeLetterLocked(stored *mq.Message, from origin) {
	group, _ := stored.Header(letterGroup)
	reason := topology.Rejected
	if cause, _ := stored.Header(letterCause); strings.HasPrefix(string(cause), "Time to live") {
		reason = topology.Expired
	} else if strings.Contains(string(cause), "delivery count") {
		reason = topology.DeliveryLimit
	}

	def := b.mu.byTopic[string(group)]
	if def == nil {
		b.br.dropped.Add(1)
		from.done()
		return
	}
	q := b.mu.queues[def.ID]
	if q == nil { // it is being deleted
		q = b.newQueue(def, b.mu.table.Hosts[def.VirtualHost])
	}
	q.deadLetterLocked(messageOf(def.Name, stored.Headers, stored.Value), reason, from)
}

// awaitLetters waits until a queue's existing dead letters are routed. Routing them needs the queue's znode.
func (b *backend) awaitLetters(ctx context.Context, group string) error {
	err := awaitInfo(ctx, func() (mq.QueueInfo, error) {
		infos, err := b.own.kafka.Queues(ctx, group)
		if err != nil {
			return mq.QueueInfo{}, err
		}
		return infos[0], nil
	}, func(info mq.QueueInfo) bool { return info.Dying == 0 })
	if err != nil {
		return err
	}

	// Queue.Info, unlike Client.Queues, counts the letters even if no gateway has begun to read them.
	written := time.Now()
	return withQueue(b.own, ownQueue(b.lettersTopic()), func(letters *mq.Queue) error {
		return awaitInfo(ctx, func() (mq.QueueInfo, error) { return letters.Info(ctx) }, func(info mq.QueueInfo) bool {
			return info.Unfinished() == 0 || info.Oldest+time.Second < time.Since(written)
		})
	})
}

// awaitInfo describes a queue until a condition holds, or the queue turns out not to exist.
func awaitInfo(ctx context.Context, describe func() (mq.QueueInfo, error), holds func(mq.QueueInfo) bool) error {
	for attempts := 1; ; attempts++ {
		info, err := describe()
		if err != nil || holds(info) {
			return gateway.Ignore(err, mq.ErrGroupIDNotFound, mq.ErrUnknownTopicOrPartition)
		}
		if err := retry.Sleep(ctx, lockBackoff.Delay(attempts)); err != nil {
			return err
		}
	}
}
