package faults

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestUpgradeOfQueues replaces the brokers of the first release with queues all at once, while delayed messages fall
// due and are rejected, and a relay answers questions.
func TestUpgradeOfQueues(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, harness.CheckOut(t, "93ff1dd")), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	var receivers sync.WaitGroup
	defer receivers.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cl := c.Connect(t)
	require.NoError(t, cl.CreateTopics(ctx, mq.TopicSpec{Name: "jobs", Partitions: 3, Replicas: 3}, mq.TopicSpec{Name: "dead", Replicas: 3}, mq.TopicSpec{Name: "news", Replicas: 3}))
	queue := func(cfg mq.QueueConfig) *mq.Queue {
		q, err := cl.NewQueue(cfg)
		require.NoError(t, err)
		return q
	}
	var letters sync.Map
	jobs, dead := queue(mq.QueueConfig{Name: "mail", Topic: "jobs", DeadLetters: "dead", InFlightMax: 50}), queue(mq.QueueConfig{Name: "desk", Topic: "dead", InFlightMax: 50})
	receivers.Go(func() {
		require.NoError(t, jobs.Receive(ctx, func(context.Context, *mq.Message) error { return mq.Reject(nil) }))
	})
	receivers.Go(func() {
		require.NoError(t, dead.Receive(ctx, func(_ context.Context, m *mq.Message) error { letters.Store(m.Subject, true); return nil }))
	})
	asker, err := cl.OpenRelay(ctx, "news")
	require.NoError(t, err)
	responder, err := c.Connect(t).OpenRelay(ctx, "news")
	require.NoError(t, err)
	_, err = responder.Subscribe(ctx, mq.SubscriptionConfig{}, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, m) })
	require.NoError(t, err)
	durable := func() error {
		for _, err := range queue(mq.QueueConfig{Name: "audit", Topic: "jobs", DurableLocks: true}).Messages(ctx) {
			return err
		}
		return ctx.Err()
	}
	for step, b := range []build{old, now} {
		require.ErrorIs(t, durable(), errors.ErrUnsupported)
		var messages []*mq.Message
		for i := range 300 {
			n := strconv.Itoa(1000*step + i)
			messages = append(messages, &mq.Message{Key: []byte(n), Subject: n, Delay: time.Duration(i) * 10 * time.Millisecond})
		}
		require.NoError(t, jobs.Send(ctx, messages...))
		c.restart(b)
		for _, m := range messages {
			harness.Eventually(t, "message "+m.Subject+" has its letter", func() bool { _, ok := letters.Load(m.Subject); return ok })
		}
		harness.Eventually(t, "the relay answers", func() bool {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			_, err := asker.Request(ctx, &mq.Message{})
			return err == nil
		})
	}
	require.NoError(t, durable())
	require.NoError(t, responder.Close())
	harness.Eventually(t, "the broker relays", func() bool {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		_, err := asker.Request(ctx, &mq.Message{})
		return errors.Is(err, mq.ErrNoResponders)
	})
}
