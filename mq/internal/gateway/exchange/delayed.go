package exchange

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// The brokers keep a record of delaysTopic for as long as its headers say, and then move it to the topic that they
// name. Queue.Send does the same, but waits for each message and takes only 1 MB.
const (
	delaysTopic          = "__delayed_messages"
	headerDelayMillis    = brokersPrefix + "delay.ms"
	headerDelayTopic     = brokersPrefix + "delay.topic"
	headerDelayPartition = brokersPrefix + "delay.partition"
)

// headerEnvelope has the envelope of a record in the delayedTopic.
const headerEnvelope = headerPrefix + "envelope"

// delayWriter writes delayed messages. It has its own producer, so that a stalled queue cannot fill its buffer.
type delayWriter struct {
	producer *mq.Producer
	creating wake.Mutex
	created  atomic.Bool // the delayedTopic has been set up
}

// delayedTopic gets the letters whose time has come: the messages of delayed exchanges, and those that were postponed.
func (b *backend) delayedTopic() string { return b.cfg.Name + "--delayed" }

// delay stores a message until an exchange is to route it. done is as for a put.
func (b *backend) delay(ctx context.Context, x *topology.Exchange, principal string, original *Message, done func(error)) {
	// The negated header tells consumers of the delay, as in RabbitMQ, and no exchange delays the message again.
	m := *original
	wait := topology.DelayMillis(m.Properties.Headers)
	m.setHeaders(m.Properties.Headers.With(topology.DelayHeader, amqpfield.Int(-wait)))

	env := envelope{VirtualHost: x.VirtualHost, Exchange: x.Name, ExchangeID: x.ID, Principal: principal, Admitted: true}
	b.storeDelayed(ctx, env, &m, millis(wait), func(err error) {
		if err == nil {
			b.br.delayed.Add(1)
			b.chargeLetterLocked(principal, len(m.Body)+m.Properties.Size())
		}
		done(err)
	})
}

// storeDelayed has the brokers keep a letter for some time. done is as for a put.
func (b *backend) storeDelayed(ctx context.Context, env envelope, m *Message, wait time.Duration, done func(error)) {
	report := func(_ *mq.Record, err error) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.readDelayedLocked()
		done(err)
	}
	if err := b.ensureDelayedTopic(ctx); err != nil {
		report(nil, err)
		return
	}

	encoded, _ := json.Marshal(env) // no field can fail
	r := &mq.Record{Topic: delaysTopic, Value: m.Body, Headers: append(m.recordHeaders(),
		mq.Header{Key: headerEnvelope, Value: encoded},
		mq.Header{Key: headerDelayMillis, Value: strconv.AppendInt(nil, wait.Milliseconds(), 10)},
		mq.Header{Key: headerDelayTopic, Value: []byte(b.delayedTopic())},
		mq.Header{Key: headerDelayPartition, Value: []byte("0")},
	)}
	if err := b.delays.producer.Send(ctx, r, report); errors.Is(err, mq.ErrMessageTooLarge) {
		report(r, errOversized)
	} else if err != nil {
		report(r, err)
	}
}

func (b *backend) ensureDelayedTopic(ctx context.Context) error {
	b.delays.creating.Lock()
	defer b.delays.creating.Unlock()
	if b.delays.created.Load() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	intact, err := b.settingIsOn(ctx, b.delayedTopic(), deleteFinished)
	if err == nil && !intact {
		err = b.ensureTopic(ctx, b.own, b.delayedTopic())
	}
	b.delays.created.Store(err == nil)
	return err
}

// checkDelayedTopic begins to read the topic once any gateway has created it, and creates it again after a deletion.
func (b *backend) checkDelayedTopic(ctx context.Context) {
	intact, err := b.settingIsOn(ctx, b.delayedTopic(), deleteFinished)
	switch {
	case intact:
		b.mu.Lock()
		defer b.mu.Unlock()
		b.readDelayedLocked()
	case err == nil && b.delays.created.Load():
		b.warnOfCluster("cannot set up the topic of the delayed messages", b.ensureTopic(ctx, b.own, b.delayedTopic()))
	}
}

func (b *backend) readDelayedLocked() {
	if !b.mu.readsDelayed {
		b.mu.readsDelayed = true
		b.goLocked(func() { b.readOwnTopic(b.delayedTopic(), b.ensureDelayedTopic, b.takeDelayedLocked) })
	}
}

func (b *backend) takeDelayedLocked(stored *mq.Message, from origin) {
	l := &letter{message: messageOf("", stored.Headers, stored.Value), origin: from}
	encoded, _ := stored.Header(headerEnvelope)
	if err := json.Unmarshal(encoded, &l.envelope); err != nil {
		b.warn("drops a record that no gateway has written", err, "topic", stored.Topic, "offset", stored.Offset)
		b.br.dropped.Add(1)
		from.done()
		return
	}
	if from.served != nil {
		l.Served = from.served
	}
	b.queueLetterLocked(l)
}
