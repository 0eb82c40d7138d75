package exchange

import (
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file adds a routed message to one queue. A shared queue stores it in a topic. An exclusive queue lives in the
// memory of its owner's gateway, to which other gateways forward the message.

var (
	// errOverflow is a queue's refusal under x-overflow.
	errOverflow = errors.New("the queue has reached its limit of length")
	errMemory   = errors.New("an exclusive queue has reached its share of Config.MemoryBytesMax")
	// errOversized is for a message that no gateway can write. Only a Kafka client can have put it into a queue.
	errOversized = errors.New("the message is larger than a gateway's records can be")
	// errDeleted is for a message that has come too late to keep its queue from a deletion with if-empty.
	errDeleted = errors.New("the queue was deleted as empty")
)

// put is a copy of a message for one queue.
type put struct {
	user *user
	*encodedMessage
	// done is called once, under the mutex, with nil when the queue has the message or is deleted.
	done func(error)
}

// put appends a message to the queue. The messages of one goroutine keep their order.
func (q *queue) put(ctx context.Context, p put) {
	done := p.done
	p.done = func(err error) { q.reportLocked(done, err) }
	if handled := q.putSpecially(p); !handled {
		q.store(ctx, p)
	}
}

// putSpecially handles the cases in which a message does not go straight to a topic, and reports whether one applies.
func (q *queue) putSpecially(p put) bool {
	b := q.b
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.mu.closed:
		p.done(errLeft) // the gateway has left its cluster
	case q.gone:
		p.done(nil)
	case q.exclusive() && q.def.Gateway != b.id:
		b.forwarder.forwardLocked(q, p)
	case q.exclusive():
		p.done(q.appendInMemoryLocked(p.encodedMessage))
	case p.ttlIn(q) == 0 && q.consumersLocked() == 0 && !p.dead:
		// The message expires at once, and the put is done when its dead letter is routed. A message that is a dead
		// letter already (p.dead) is stored instead, or it could multiply in memory.
		q.deadLetterLocked(p.Message, topology.Expired, origin{done: func() { p.done(nil) }})
	case q.options().Limited(): // by its length or its bytes
		q.putLimitedLocked(p)
	default:
		return false
	}
	return true
}

// reportLocked passes the outcome of a put to done. A queue is closing while a deletion with if-empty counts its
// messages. That count may miss the message, so a success is withheld until the queue is deleted or open again.
func (q *queue) reportLocked(done func(error), err error) {
	q.cachedCount = 0 // the number of ready messages is unknown again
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

// appendInMemoryLocked appends a message to an exclusive queue of this gateway. The queue's source holds the ready
// messages and hands them to consumers. It has credit if a consumer can take a message now.
func (q *queue) appendInMemoryLocked(m *encodedMessage) error {
	s := q.exclusiveSourceLocked()
	o := q.options()
	if s == nil { // the source has ended
		return nil
	}

	s.expireLocked()
	// Under DropHead the queue is never full: dispatchLocked trims it afterwards.
	full := o.Overflow != topology.DropHead && o.Exceeded(int64(len(s.ready)+1), s.readyBodyBytes+int64(len(m.Body)))
	if full && (len(s.ready) > 0 || !s.hasCreditLocked()) { // the limit applies only to a message that has to wait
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

// transitTime is the least time to live in a queue with consumers. Even the first message in the queue may need that
// long to reach a consumer.
const transitTime = 200 * time.Millisecond

// store appends a message to a shared queue's topic.
func (q *queue) store(ctx context.Context, p put) {
	b := q.b
	r := &mq.Record{Topic: topology.LevelTopic(q.def.Topic, q.options().Level(p.Properties.Priority)), Value: p.Body, Headers: p.headers}
	if r.Value == nil {
		r.Value = []byte{} // to Kafka, a null value is a tombstone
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
		if q.deletedLocked() { // a deleted queue drops the message, which is no failure
			err = nil
		}
		if errors.Is(err, mq.ErrUnknownTopicOrPartition) || errors.Is(err, mq.ErrMessageTooLarge) {
			q.markBrokenLocked() // the sweeper will set the queue's topic up again
		}
		if err != nil {
			p.done(err)
			return
		}

		if ttl != topology.None {
			q.noteExpiryLocked(millis(ttl))
		}
		if r.Offset == 0 { // the topic may have been deleted and created again
			b.topicChecker.checkSoonLocked(q, r.Topic)
		}
		p.done(nil)
	}

	// If Send itself finds the record too large, the topic is not at fault. errOversized keeps done from blaming it.
	if err := p.user.producer.Send(ctx, r, done); errors.Is(err, mq.ErrMessageTooLarge) {
		done(r, errOversized)
	} else if err != nil {
		done(r, err)
	}
}
