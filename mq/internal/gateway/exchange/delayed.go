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

// This file delays letters. A letter is a message that the gateway publishes by itself, such as a dead letter or the
// message of a delayed exchange. Its envelope says at which exchange routing begins, and with whose rights.
//
//  1. store writes the letter and its envelope to the brokers' delaysTopic.
//  2. When the letter is due, the brokers move it to delayStore.topic, which all gateways read.
//  3. The gateway that receives it there routes it (takeDelayedLocked).

// The brokers keep a record of delaysTopic for as long as its headers say, and then move it to the topic that they
// name. Queue.Send does the same, but waits for each message and takes only 1 MB.
const (
	delaysTopic          = "__delayed_messages"
	headerDelayMillis    = brokersPrefix + "delay.ms"
	headerDelayTopic     = brokersPrefix + "delay.topic"
	headerDelayPartition = brokersPrefix + "delay.partition"
)

// headerEnvelope has the envelope of a record in the delayStore's topic.
const headerEnvelope = headerPrefix + "envelope"

// delayStore has the brokers keep letters until they are due: the messages of delayed exchanges, and the letters that
// wait for another attempt. "The mutex" is that of the session, which all parts of the gateway's backend share.
type delayStore struct {
	*session
	topic    string
	own      *user        // the gateway's own login
	producer *mq.Producer // not that of own, whose buffer a stalled queue could fill
	reader   *letterReader
	topics   *topicAdmin
	quotas   *quotaMeter
	counters *counters

	creating wake.Mutex
	created  atomic.Bool // the topic has been set up
}

// delay stores a message until an exchange is to route it. done is called once, under the mutex.
func (d *delayStore) delay(ctx context.Context, x *topology.Exchange, principal string, original *Message, done func(error)) {
	// The negated header tells consumers of the delay, as in RabbitMQ, and no exchange delays the message again.
	m := *original
	wait, _ := topology.ParseDelay(m.Properties.Headers) // only a dead letter gets here with an invalid delay
	m.setHeaders(m.Properties.Headers.With(topology.DelayHeader, amqpfield.Int(-wait)))

	// Admitted: the later routing does not check the principal's right to write this exchange.
	env := envelope{VirtualHost: x.VirtualHost, Exchange: x.Name, ExchangeID: x.ID, Principal: principal, Admitted: true}
	d.store(ctx, env, &m, millis(wait), func(err error) {
		if err == nil {
			d.counters.delayed.Add(1)
			d.quotas.chargeLetterLocked(principal, len(m.Body)+m.Properties.Size())
		}
		done(err)
	})
}

// store has the brokers keep a letter for some time. done is called once, under the mutex.
func (d *delayStore) store(ctx context.Context, env envelope, m *Message, wait time.Duration, done func(error)) {
	report := func(_ *mq.Record, err error) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.reader.startLocked() // for step 3; it does nothing if the reader runs already
		done(err)
	}
	if err := d.ensureTopic(ctx); err != nil {
		report(nil, err)
		return
	}

	encoded, _ := json.Marshal(env) // no field can fail
	r := &mq.Record{Topic: delaysTopic, Value: m.Body, Headers: append(m.recordHeaders(),
		mq.Header{Key: headerEnvelope, Value: encoded},
		mq.Header{Key: headerDelayMillis, Value: strconv.AppendInt(nil, wait.Milliseconds(), 10)},
		mq.Header{Key: headerDelayTopic, Value: []byte(d.topic)},
		mq.Header{Key: headerDelayPartition, Value: []byte("0")},
	)}
	if err := d.producer.Send(ctx, r, report); errors.Is(err, mq.ErrMessageTooLarge) {
		report(r, errOversized)
	} else if err != nil {
		report(r, err)
	}
}

// ensureTopic sets the topic up at its first use. The topic is intact if it exists and has the setting deleteFinished,
// by which the brokers delete acknowledged records.
func (d *delayStore) ensureTopic(ctx context.Context) error {
	d.creating.Lock()
	defer d.creating.Unlock()
	if d.created.Load() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	intact, err := d.topics.settingIsOn(ctx, d.topic, deleteFinished)
	if err != nil {
		return err
	}
	if !intact {
		if err := d.topics.ensure(ctx, d.own, d.topic); err != nil {
			return err
		}
	}
	d.created.Store(true)
	return nil
}

// checkTopic begins to read the topic once any gateway has created it, and creates it again after a deletion.
func (d *delayStore) checkTopic(ctx context.Context) {
	intact, err := d.topics.settingIsOn(ctx, d.topic, deleteFinished)
	switch {
	case intact:
		d.mu.Lock()
		defer d.mu.Unlock()
		d.reader.startLocked()
	case err == nil && d.created.Load(): // the topic was intact once, and is no longer
		d.warnOfCluster("cannot set up the topic of the delayed messages", d.topics.ensure(ctx, d.own, d.topic))
	}
}

// takeDelayedLocked routes a record of the delayStore's topic, which is due. from keeps the record locked until the
// letter is routed.
func (r *letterRouter) takeDelayedLocked(stored *mq.Message, from origin) {
	l := &letter{message: messageOf("", stored.Headers, stored.Value), origin: from}
	encoded, _ := stored.Header(headerEnvelope)
	if err := json.Unmarshal(encoded, &l.envelope); err != nil {
		r.warn("drops a record that no gateway has written", err, "topic", stored.Topic, "offset", stored.Offset)
		r.counters.dropped.Add(1)
		from.done()
		return
	}
	if from.servedBefore != nil { // an earlier attempt has already dealt with these destinations
		l.Served = from.servedBefore
	}
	r.enqueueLocked(l)
}
