//go:build integration

package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// quietBus is an embedded broker with one topic, which has enough partitions for a fetch session.
type quietBus struct {
	t        *testing.T
	client   *mq.Client
	producer *mq.Producer
	log      testlog.Buffer
	handled  chan struct{}
}

func (b *quietBus) subscribe(cfg mq.ConsumerConfig, results ...error) *mq.Consumer {
	cfg.Group = "g"
	cfg.Topics = []string{"t"}
	consumer, err := b.client.NewConsumer(cfg)
	require.NoError(b.t, err)
	go consumer.Handle(b.t.Context(), mq.HandleConfig{RetryBackoff: 200 * time.Millisecond}, func(context.Context, *mq.Record) error {
		if len(results) > 0 {
			err := results[0]
			results = results[1:]
			return err
		}
		b.handled <- struct{}{}
		return nil
	})
	return consumer
}

// subscribeAndIdle is subscribe, after which the consumer waits in a long poll.
func (b *quietBus) subscribeAndIdle(cfg mq.ConsumerConfig, results ...error) *mq.Consumer {
	defer testwait.Sleep(10 * time.Second)
	return b.subscribe(cfg, results...)
}

// deliver sends a record, and returns the time until it is handled.
func (b *quietBus) deliver() time.Duration {
	began := time.Now()
	require.NoError(b.t, b.producer.SendSync(b.t.Context(), &mq.Record{Topic: "t"}))
	<-b.handled
	return time.Since(began)
}

func (b *quietBus) requireCommitted() {
	offsets, err := b.client.CommittedOffsets(b.t.Context(), "g")
	require.NoError(b.t, err)
	require.EqualValues(b.t, 1, offsets[mq.TopicPartition{Topic: "t"}].Offset)
}

func (b *quietBus) rebalance(protocol mq.GroupProtocol) {
	const limit = time.Second + 50*time.Millisecond // one heartbeat, and the handover
	first := b.subscribeAndIdle(mq.ConsumerConfig{GroupProtocol: protocol})
	second := b.subscribe(mq.ConsumerConfig{GroupProtocol: protocol})
	testwait.Sleep(limit)
	require.Len(b.t, second.Assignment(), 6)

	require.NoError(b.t, first.Close())
	testwait.Sleep(limit)
	require.Len(b.t, second.Assignment(), 12)
	require.Zero(b.t, b.deliver())
}

// The long polls and aligned timers of an embedded broker's consumers delay nothing, wherever in a second it happens.
func TestSharedBeatDelaysNothing(t *testing.T) {
	stories := map[string]func(*quietBus){
		"a record and its commit": func(b *quietBus) {
			b.subscribeAndIdle(mq.ConsumerConfig{})
			require.Zero(b.t, b.deliver())
			testwait.Sleep(time.Second)
			b.requireCommitted()
		},
		"a retry": func(b *quietBus) {
			b.subscribeAndIdle(mq.ConsumerConfig{}, errors.New("once"))
			require.LessOrEqual(b.t, b.deliver(), 201*time.Millisecond)
		},
		"a stop": func(b *quietBus) {
			consumer := b.subscribeAndIdle(mq.ConsumerConfig{})
			began := time.Now()
			b.deliver()
			require.NoError(b.t, consumer.Close())
			require.Zero(b.t, time.Since(began))
			b.requireCommitted()
		},
		"a rebalance":         func(b *quietBus) { b.rebalance(mq.GroupProtocolConsumer) },
		"a classic rebalance": func(b *quietBus) { b.rebalance(mq.GroupProtocolClassic) },
		"FetchBytesMin": func(b *quietBus) {
			b.subscribeAndIdle(mq.ConsumerConfig{FetchBytesMin: 1000})
			b.deliver()
			require.Equal(b.t, 500*time.Millisecond, b.deliver())
		},
		"FetchWaitMax": func(b *quietBus) {
			b.subscribeAndIdle(mq.ConsumerConfig{FetchBytesMin: 1000, FetchWaitMax: 3 * time.Second})
			require.InDelta(b.t, 2*time.Second, b.deliver(), float64(10*time.Millisecond), "the rest of the fourth poll")
		},
		"nothing, without transactions": func(b *quietBus) {
			b.subscribeAndIdle(mq.ConsumerConfig{Isolation: mq.ReadCommitted})
			fetches := func() int64 { return b.client.Embedded().Broker(1).Stats().Requests["FetchConsumer"].Count }
			before := fetches()
			testwait.Sleep(time.Minute)
			require.InDelta(b.t, 12, fetches()-before, 1, "a poll every 5 s")
			require.Zero(b.t, b.deliver())
		},
		"the warning of an open transaction": func(b *quietBus) {
			b.subscribeAndIdle(mq.ConsumerConfig{Isolation: mq.ReadCommitted})
			p, err := b.client.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
			require.NoError(b.t, err)
			require.NoError(b.t, p.Transact(b.t.Context(), func(tx *mq.Transaction) error {
				require.NoError(b.t, tx.Send(&mq.Record{Topic: "t"}))
				testwait.Sleep(6 * time.Second)
				require.Contains(b.t, b.log.String(), "records wait behind an open transaction")
				return nil
			}))
			<-b.handled
		},
	}
	for name, story := range stories {
		for _, phase := range []time.Duration{30 * time.Millisecond, 930 * time.Millisecond} {
			inBubble(t, fmt.Sprint(name, "/", phase), func(t *testing.T) {
				testwait.Sleep(phase)
				b := &quietBus{t: t, handled: make(chan struct{}, 1)}
				var err error
				b.client, err = mq.OpenWith(t.Context(), "mem:", mq.ClientConfig{Logger: b.log.Logger()})
				require.NoError(t, err)
				defer b.client.Close()
				require.NoError(t, b.client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Partitions: 12}))
				b.producer, err = b.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
				require.NoError(t, err)
				story(b)
			})
		}
	}
}
