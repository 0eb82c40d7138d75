//go:build integration

package queue_test

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// These benchmarks are for profiling; internal/bench compares with NATS.

func benchQueue(b *testing.B, inFlight int) (*mq.Client, *mq.Queue, *mq.Message) {
	cluster, err := mq.StartCluster(b.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{LogFlushIntervalMessages: 1 << 40}})
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, cluster.Close()) })
	c, err := cluster.Connect(b.Context())
	require.NoError(b, err)
	q, err := c.NewQueue(mq.QueueConfig{Name: "jobs", Topic: "jobs", InFlightMax: inFlight})
	require.NoError(b, err)
	b.ReportAllocs()
	return c, q, &mq.Message{Value: make([]byte, 100)}
}

// BenchmarkQueueJob sends a job, receives it and waits for its verdict to be saved.
func BenchmarkQueueJob(b *testing.B) {
	_, q, job := benchQueue(b, 8)
	require.NoError(b, q.Send(b.Context(), job))
	for m, err := range q.Messages(b.Context()) {
		if err != nil || m.Settle(b.Context(), nil) != nil || q.Send(b.Context(), job) != nil {
			b.Fatal("a job has failed", err)
		}
		if !b.Loop() {
			break
		}
	}
}

// BenchmarkQueueBacklog drains a backlog of jobs.
func BenchmarkQueueBacklog(b *testing.B) { benchBacklog(b, 1000) }

// BenchmarkQueueBacklogByDefault does the same without InFlightMax.
func BenchmarkQueueBacklogByDefault(b *testing.B) { benchBacklog(b, 0) }

func benchBacklog(b *testing.B, inFlight int) {
	_, q, job := benchQueue(b, inFlight)
	require.NoError(b, q.Send(b.Context(), slices.Repeat([]*mq.Message{job}, b.N)...))
	ctx, done := context.WithCancel(b.Context())
	defer done()
	b.ResetTimer()
	require.NoError(b, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		if m.Offset == int64(b.N-1) {
			done()
		}
		return nil
	}))
}

// BenchmarkFanOut sends a record and waits until each of a hundred consumers has it.
func BenchmarkFanOut(b *testing.B) {
	const consumers = 100
	client, q, record := benchQueue(b, 8)
	require.NoError(b, q.Send(b.Context()))
	var got sync.WaitGroup
	for range consumers {
		c, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{q.Config().Topic}})
		require.NoError(b, err)
		go func() {
			for _, err := range c.Records(b.Context()) {
				if err == nil {
					got.Done()
				}
			}
		}()
	}
	for b.Loop() {
		got.Add(consumers)
		require.NoError(b, q.Send(b.Context(), record))
		got.Wait()
	}
}

// BenchmarkQueueRequest measures a stored request with its stored reply.
func BenchmarkQueueRequest(b *testing.B) {
	client, q, text := benchQueue(b, 8)
	require.NoError(b, q.Send(b.Context()))
	ctx, fail := context.WithCancelCause(b.Context())
	go func() {
		fail(q.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, text) }))
	}()
	for b.Loop() {
		_, err := client.Request(ctx, q.Config().Topic, text)
		require.NoError(b, err)
	}
}
