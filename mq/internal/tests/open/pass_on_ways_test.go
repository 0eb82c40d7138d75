//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/table"
)

// This file has the axes of TestEveryWayToPassOn: the ways to receive an input, and the ways to pass it on.

// senders are how a handler sends records. A transaction has only one way, and owns a record until it ends.
type senders struct {
	awaited, unawaited func(...*mq.Record) error
	inTransaction      bool
}

func sendersIn(tx *mq.Transaction) senders { return senders{tx.Send, tx.Send, true} }

// recordReceiver passes the records of the topic "in" to a handler until ctx ends.
type recordReceiver struct {
	name       string
	hasLetters bool
	run        func(ctx context.Context, c *passingCell, handle func(*mq.Record, senders) error)
}

var withLetters = mq.HandleConfig{DeadLetters: "dead"}

var recordReceivers = []recordReceiver{
	{"Consumer.Handle", true, func(ctx context.Context, c *passingCell, handle func(*mq.Record, senders) error) {
		require.NoError(c, c.consumer().Handle(ctx, withLetters, func(_ context.Context, r *mq.Record) error {
			return handle(r, c.senders())
		}))
	}},
	{"Consumer.Records", false, func(ctx context.Context, c *passingCell, handle func(*mq.Record, senders) error) {
		consumer := c.consumer()
		for r, err := range consumer.Records(ctx) {
			require.NoError(c, err)
			if handle(r, c.senders()) != nil {
				require.NoError(c, consumer.Rewind(r))
			}
		}
		require.NoError(c, consumer.Commit(c.ctx))
	}},
	{"Producer.Process", false, func(ctx context.Context, c *passingCell, handle func(*mq.Record, senders) error) {
		producer, consumer := harness.TxnProducer(c.T, c.client), c.consumer()
		for ctx.Err() == nil { // the handler's failure ends a call
			_ = producer.Process(ctx, consumer, func(tx *mq.Transaction, r *mq.Record) error { return handle(r, sendersIn(tx)) })
		}
	}},
	{"Transaction.Handle", true, func(ctx context.Context, c *passingCell, handle func(*mq.Record, senders) error) {
		producer, consumer := harness.TxnProducer(c.T, c.client), c.consumer()
		for ctx.Err() == nil {
			_ = producer.Transact(ctx, func(tx *mq.Transaction) error {
				return tx.Handle(consumer, withLetters, func(_ context.Context, r *mq.Record) error { return handle(r, sendersIn(tx)) })
			})
		}
	}},
	{"Table.Process", true, func(ctx context.Context, c *passingCell, handle func(*mq.Record, senders) error) {
		state := harness.Must(table.Open(ctx, c.client, table.Config[int]{Topic: "state"}))
		defer state.Close()
		cfg := table.ProcessConfig{Input: "in", HandleConfig: withLetters}
		require.NoError(c, state.Process(ctx, cfg, func(tx *mq.Transaction, r *mq.Record, count *int) error {
			*count++
			return handle(r, sendersIn(tx))
		}))
	}},
}

// recordAct passes a record on to a topic.
type recordAct struct {
	name, topic string
	do          func(c *passingCell, r *mq.Record, send senders) error
}

var recordActs = []recordAct{
	{"a new record", "out", func(_ *passingCell, r *mq.Record, send senders) error {
		return send.awaited(&mq.Record{Topic: "out", Key: r.Key, Value: r.Value, Headers: r.Headers})
	}},
	{"a new record to its topic", "in", func(_ *passingCell, r *mq.Record, send senders) error {
		return send.awaited(&mq.Record{Topic: "in", Key: r.Key, Value: r.Value, Headers: r.Headers})
	}},
	{"a copy", "out", func(_ *passingCell, r *mq.Record, send senders) error {
		out := *r
		out.Topic = "out"
		return send.awaited(&out)
	}},
	{"a job", "out", func(c *passingCell, r *mq.Record, _ senders) error {
		return c.out.Send(c.ctx, &mq.Message{Key: r.Key, Value: r.Value, Headers: r.Headers})
	}},
	{"two appends", "out", func(c *passingCell, r *mq.Record, send senders) error {
		key, value := append(r.Key, suffix...), append(r.Value, suffix...)
		return send.awaited(&mq.Record{Topic: "out", Key: key, Value: value, Headers: c.appendTwice(r.Headers)})
	}},
	{"itself", "out", func(_ *passingCell, r *mq.Record, send senders) error {
		r.Topic = "out"
		return send.awaited(r)
	}},
	{"itself without waiting", "out", func(_ *passingCell, r *mq.Record, send senders) error {
		r.Topic = "out"
		return send.unawaited(r)
	}},
	{"itself to its topic", "in", func(_ *passingCell, r *mq.Record, send senders) error { return send.awaited(r) }},
	{"itself to two topics", "out", func(_ *passingCell, r *mq.Record, send senders) error {
		first := r
		if send.inTransaction {
			first = new(*r)
		}
		first.Topic = "other"
		err := send.awaited(first)
		r.Topic = "out"
		return errors.Join(err, send.awaited(r))
	}},
	{"itself changed and cleared", "out", func(_ *passingCell, r *mq.Record, send senders) error {
		r.Topic = "out"
		r.Key = []byte("new")
		r.Value = append(r.Value, suffix...)
		r.Headers = slices.DeleteFunc(r.Headers, isFirstHeader)
		out := *r
		*r = mq.Record{}
		return send.awaited(&out)
	}},
}

// suffix is long enough to reach the next record, if an append wrote into the fetched batch.
const suffix = "!!!!!!!!"

func isFirstHeader(h mq.Header) bool { return h.Key == "a" }

// messageReceiver passes a queue's messages to a handler until ctx ends.
type messageReceiver struct {
	name string
	run  func(ctx context.Context, c *passingCell, q *mq.Queue, handle func(*mq.Message) error)
}

var messageReceivers = []messageReceiver{
	{"Queue.Receive", func(ctx context.Context, c *passingCell, q *mq.Queue, handle func(*mq.Message) error) {
		require.NoError(c, q.Receive(ctx, func(_ context.Context, m *mq.Message) error { return handle(m) }))
	}},
	{"Queue.Messages", func(ctx context.Context, c *passingCell, q *mq.Queue, handle func(*mq.Message) error) {
		for m, err := range q.Messages(ctx) {
			require.NoError(c, err)
			require.NoError(c, m.Settle(c.ctx, handle(m)))
		}
	}},
}

// messageAct passes a message of the queue own on to a topic.
type messageAct struct {
	name, topic string
	do          func(c *passingCell, own *mq.Queue, m *mq.Message) error
}

var messageActs = []messageAct{
	{"itself", "out", func(c *passingCell, _ *mq.Queue, m *mq.Message) error { return c.out.Send(c.ctx, m) }},
	{"itself to its queue", "in", func(c *passingCell, own *mq.Queue, m *mq.Message) error { return own.Send(c.ctx, m) }},
	{"itself in a transaction", "out", func(c *passingCell, _ *mq.Queue, m *mq.Message) error {
		producer := harness.Must(c.client.NewProducer(mq.ProducerConfig{TransactionalID: fmt.Sprint("t", m.Offset)}))
		return producer.Transact(c.ctx, func(tx *mq.Transaction) error { return c.out.SendIn(tx, m) })
	}},
	{"itself to a relay too", "out", func(c *passingCell, _ *mq.Queue, m *mq.Message) error {
		relay := harness.Must(c.client.OpenRelay(c.ctx, "live"))
		return errors.Join(relay.Publish(c.ctx, m), c.out.Send(c.ctx, m))
	}},
	{"itself changed and delayed", "out", func(c *passingCell, _ *mq.Queue, m *mq.Message) error {
		m.Topic = "elsewhere"
		m.Offset = 77
		m.Key = []byte("new")
		m.Value = append(m.Value, suffix...)
		m.Headers = slices.DeleteFunc(m.Headers, isFirstHeader)
		m.Delay = time.Second
		return c.out.Send(c.ctx, m)
	}},
	{"two appends", "out", func(c *passingCell, _ *mq.Queue, m *mq.Message) error {
		return c.producer.SendSync(c.ctx, &mq.Record{Topic: "out", Value: m.Value, Headers: c.appendTwice(m.Headers)})
	}},
}
