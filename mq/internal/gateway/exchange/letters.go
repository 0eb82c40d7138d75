package exchange

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// letter is a message on its way from a queue to that queue's dead-letter exchange. Its origin keeps it until done.
type letter struct {
	q *queue
	*Message
	reason string
	// since is when a message that is in a topic or unconfirmed was given up. Only such a one waits for space in an
	// exclusive queue.
	since time.Time
	done  func() // called under the mutex

	reached []string // the ids of the queues that have it
}

const (
	// letterRetry is the pause after a dead letter has failed.
	letterRetry = time.Second
	// spaceWait is how long a dead letter waits for space in an exclusive queue. It holds up those of all queues.
	spaceWait = 10 * time.Second
)

// buryLocked gives a message up. c is as for acceptLocked, and does not wait for a dead letter.
func (s *source) buryLocked(it *item, reason string, c *Connection) {
	if s.q.options.DeadLetterExchange == nil || (s.q.gone && !s.q.b.mu.closed) {
		s.q.b.br.dropped.Add(1)
		s.acceptLocked([]*item{it}, c)
		return
	}
	l := &letter{q: s.q, Message: it.Message, reason: reason, done: func() {
		delete(s.rejected, it)
		s.acceptLocked([]*item{it}, nil)
	}}
	if it.stored != nil {
		l.since = time.Now()
		if it.deliveries >= it.stored.Deliveries {
			s.rejected[it] = struct{}{}
		}
	}
	s.q.b.postLocked(l)
}

// postLocked has a dead letter routed. Letters keep their order, unless one fails.
func (b *backend) postLocked(l *letter) {
	b.mu.letters = append(b.mu.letters, l)
	if !b.mu.routing {
		b.mu.routing = true
		b.goLocked(b.routeLetters)
	}
}

func (b *backend) routeLetters() {
	for {
		b.mu.Lock()
		letters := b.mu.letters
		b.mu.letters, b.mu.routing = nil, len(letters) > 0
		b.mu.Unlock()
		if len(letters) == 0 {
			return
		}
		for _, l := range letters {
			b.routeLetter(l)
		}
	}
}

// message returns the dead letter as it is published.
func (l *letter) message() *Message {
	o, m := &l.q.options, *l.Message
	p := &m.Properties
	death := topology.Death{
		Queue: l.q.def.Name, Reason: l.reason, Exchange: m.Exchange, RoutingKeys: m.visibleKeys(), Expiration: p.Expiration, Seconds: time.Now().Unix(),
	}
	m.setHeaders(death.Record(p.Headers, m.dead))
	p.Expiration, p.Zero = "", p.Zero&^amqpfield.HasExpiration
	m.Exchange, m.dead = *o.DeadLetterExchange, true
	if o.DeadLetterKey != nil {
		m.RoutingKey, m.bcc = *o.DeadLetterKey, nil
		m.setHeaders(p.Headers.Without("CC"))
	}
	return &m
}

// targets returns the queues that are to get a dead letter: not those of a cycle, nor those that the user who has
// declared its queue may neither write nor reach through the bindings of others.
func (b *backend) targets(ctx context.Context, l *letter, m *Message) (targets []*queue, _ error) {
	if err := b.fresh(ctx); err != nil {
		return nil, err
	}
	def, lent, ownHop := l.q.def, map[string]bool{}, false
	_, routed := b.route(def.VirtualHost, m, func(h topology.Hop) bool {
		others := h.Lent && h.Principal != def.Principal
		if h.Queue != nil {
			lent[h.Queue.ID] = lent[h.Queue.ID] || others
		} else if !others {
			ownHop = true // the user may have lost the right to that exchange
		}
		return true
	})
	for _, q := range routed {
		if slices.Contains(l.reached, q.def.ID) || topology.Cycles(m.Properties.Headers, q.def.Name) {
			continue
		}
		borrows := lent[q.def.ID] && !ownHop
		ok, err := b.decide(ctx, b.own, rightsKey{principal: def.Principal, topic: q.resource}, mq.ACLWrite, borrows)
		if err == nil && !ok && borrows {
			ok, err = b.permits(ctx, b.own, def.Principal, mq.ACLWrite, topology.ExchangeTopic(b.cfg.Name, def.VirtualHost, m.Exchange))
		}
		switch {
		case err != nil:
			return nil, err
		case ok:
			targets = append(targets, q)
		default:
			b.warn("drops a dead letter, because the user who has declared its queue may not write another",
				mq.ErrTopicAuthorizationFailed, "from", l.q.def.Name, "to", q.def.Name, "principal", l.q.def.Principal)
		}
	}
	return targets, nil
}

func (b *backend) routeLetter(l *letter) {
	var m *sealed
	var targets []*queue
	var failure error
	if l.q.options.DeadLetterExchange != nil {
		m = seal(l.message())
		targets, failure = b.targets(b.ctx, l, m.Message)
	}
	left := len(targets) + 1
	finish := func() {
		left--
		switch {
		case left > 0:
		case failure != nil:
			b.warn("cannot route a dead letter, and keeps trying", failure, "queue", l.q.def.Name)
			b.goLocked(func() {
				if retry.Sleep(b.ctx, letterRetry) == nil {
					b.mu.Lock()
					defer b.mu.Unlock()
					b.postLocked(l)
				}
			})
		case len(l.reached) == 0:
			b.br.dropped.Add(1)
			l.done()
		default:
			b.br.deadLettered.Add(1)
			l.done()
		}
	}
	for _, q := range targets {
		q.put(b.ctx, put{b.own, m, func(err error) {
			switch {
			case err == nil:
				l.reached = append(l.reached, q.def.ID)
				b.chargeLetterLocked(l.q.def.Principal, m.size-m.overhead())
			case errors.Is(err, errOversized):
				b.warn("drops a dead letter", err, "from", l.q.def.Name, "to", q.def.Name, "bytes", len(m.Body))
			case !errors.Is(err, errOverflow) && (time.Since(l.since) < spaceWait || !errors.Is(err, errMemory)):
				failure = err
			}
			finish()
		}})
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	finish()
}

// chargeLetterLocked counts a dead letter against the quota of its queue's user, who then publishes that much less.
func (b *backend) chargeLetterLocked(principal string, bytes int) {
	if len(b.mu.quotas) == 0 {
		return
	}
	for key, u := range b.mu.users {
		if key.name == strings.TrimPrefix(principal, "User:") {
			b.chargeProducedLocked(u, bytes)
			return
		}
	}
}

// lettersTopic is where the brokers put the messages that expire in the shared queues with a dead-letter exchange, and
// those that an mq.Queue rejects. Every gateway takes part in routing them.
func (b *backend) lettersTopic() string { return b.cfg.Name + "--letters" }

func (b *backend) lettersConfig() mq.QueueConfig {
	return mq.QueueConfig{Name: b.lettersTopic(), Topic: b.lettersTopic(), DeliveriesMax: -1, LockDuration: lockDuration, Credit: 64, IgnoreSuspects: true}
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

// readLetters routes the letters that the brokers have written.
func (b *backend) readLetters() {
	for failures := 1; b.ctx.Err() == nil; failures++ {
		err := b.ensureLetters(b.ctx)
		if err == nil {
			err = with(b.own, b.lettersConfig(), func(letters *mq.Queue) error {
				for stored, err := range letters.Messages(b.ctx) {
					if err == nil {
						err = b.readLetter(stored)
					}
					if err != nil {
						return err
					}
				}
				return nil
			})
		}
		b.warn("cannot read the dead letters, and keeps trying", err)
		_ = retry.Sleep(b.ctx, gateway.Backoff.Delay(failures))
	}
}

func (b *backend) readLetter(stored *mq.Message) error {
	if err := b.fresh(b.ctx); err != nil {
		return err
	}
	group, _ := stored.Header(letterGroup)
	reason := topology.Rejected
	if cause, _ := stored.Header(letterCause); strings.HasPrefix(string(cause), "Time to live") {
		reason = topology.Expired
	} else if strings.Contains(string(cause), "delivery count") {
		reason = topology.DeliveryLimit
	}
	done := func() { _ = stored.Settle(cancelled, nil) }
	b.mu.Lock()
	defer b.mu.Unlock()
	if def := b.mu.byTopic[string(group)]; def != nil {
		b.postLocked(&letter{q: b.newQueue(def), Message: messageOf(def.Name, stored.Headers, stored.Value), reason: reason, since: stored.Timestamp, done: done})
	} else {
		b.br.dropped.Add(1)
		done()
	}
	return nil
}

// awaitLetters waits until the dead letters that a queue has so far are routed, for which its znode is needed.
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
	return with(b.own, b.lettersConfig(), func(letters *mq.Queue) error {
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
