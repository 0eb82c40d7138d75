//go:build integration

package model_test

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// This file has the steps that write messages.

// sharedIDs are the IDs of the odd and the even message of a send with the word shared or named.
var sharedIDs = [2]string{"name0", "name1"}

// compose returns the two messages of a step.
func (w *world) compose(s step) (messages []message) {
	for i := range 2 {
		w.numbered++
		m := message{number: w.numbered, mortal: s.has(mortal), named: s.has(named) || s.has(repeating), repeats: s.has(repeating)}
		w.assign(&m, s, i)
		if s.has(soon) {
			m.delay = w.shortDelay()
		} else if s.has(late) {
			m.delay = w.longDelay()
		}
		if job := s.oneOf(on, off); job != "" {
			m.job = string(job)
			m.key = cmp.Or(m.key, string(key1))
		}
		if s.caller().ordered {
			m.orderedFor = s.target.name
		}
		if s.caller().once {
			m.onceFor = s.target.name
		}
		messages = append(messages, m)
	}
	w.lastOddID[s.target.topic] = messages[0].id
	return messages
}

// assign gives the first or second message of a step its ID, key and priority.
func (w *world) assign(m *message, s step, index int) {
	if last := w.lastSent[s.target.topic]; s.has(again) && last != nil {
		m.id = last[index].id
		m.key = last[index].key
		if s.target.levels {
			m.level = last[index].level
		}
		return
	}

	m.id = strconv.Itoa(m.number)
	if s.has(shared) || m.named {
		m.id = sharedIDs[index]
	}
	m.key = string(s.oneOf(key1, key2, key3))
	if s.has(apart) && index == 1 {
		m.key = string(apart)
	}
	if s.has(urgent) && s.target.levels {
		m.level = 1
	}
}

// oneOf returns the first of some words that a step has, or "".
func (s step) oneOf(words ...word) word {
	for _, w := range words {
		if s.has(w) {
			return w
		}
	}
	return ""
}

// record returns the key, the value and the headers that a message has whether it is sent or produced.
func (m message) record() *mq.Record {
	number := strconv.Itoa(m.number)
	r := &mq.Record{Value: []byte(cmp.Or(m.job, number)), Headers: []mq.Header{
		{Key: parityHeader, Value: []byte(parity(m.number))},
		{Key: numberHeader, Value: []byte(number)},
	}}
	if m.key != "" {
		r.Key = []byte(m.key)
	}
	return r
}

func (w *world) send(ctx context.Context, q *mq.Queue, c *call) error {
	c.messages = w.compose(c.step)
	w.lastSent[c.target.topic] = c.messages
	var batch []*mq.Message
	for _, m := range c.messages {
		r := m.record()
		out := &mq.Message{
			Key: r.Key, Value: r.Value, Headers: r.Headers, ID: m.id, Subject: string(parity(m.number)), Priority: m.level, Delay: m.delay,
			Replace: c.has(named), Coalesce: m.job != "",
		}
		if m.repeats {
			out.Repeat = &mq.Schedule{Every: w.interval()}
		}
		if m.delay > 0 {
			w.addDeadline(m.delay)
		}
		if m.mortal {
			out.TTL = w.ttl()
			w.usesTTL = true
			w.addDeadline(m.delay + out.TTL)
		}
		batch = append(batch, out)
	}

	if c.has(commit) || c.has(abort) {
		return w.sendInTransaction(ctx, q, c, batch)
	}
	return q.Send(ctx, batch...)
}

var errAborted = errors.New("the step aborts its transaction")

func (w *world) sendInTransaction(ctx context.Context, q *mq.Queue, c *call, batch []*mq.Message) error {
	p := w.processOf(c.step)
	if p.transactor == nil {
		var err error
		p.transactor, err = p.client.NewProducer(mq.ProducerConfig{TransactionalID: "sender-" + p.host})
		w.must(err)
	}

	err := p.transactor.Transact(ctx, func(tx *mq.Transaction) error {
		if err := q.SendIn(tx, batch...); err != nil || c.has(commit) {
			return err
		}
		testwait.Sleep(100 * time.Millisecond) // lets the records reach their logs
		return errAborted
	})
	if errors.Is(err, errAborted) {
		return nil
	}
	return err
}

func (w *world) produce(ctx context.Context, c *call) error {
	c.messages = w.compose(c.step)
	var batch []*mq.Record
	for _, m := range c.messages {
		r := m.record()
		r.Topic = c.target.topic
		r.Headers = append(r.Headers,
			mq.Header{Key: "vivarium.id", Value: []byte(m.id)}, mq.Header{Key: "vivarium.subject", Value: []byte(parity(m.number))})
		batch = append(batch, r)
	}
	producer, err := w.first.client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
	w.must(err)
	return errors.Join(producer.SendSync(ctx, batch...), producer.Close())
}
