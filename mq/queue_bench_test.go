package mq

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// These benchmarks are for profiling; internal/bench compares with NATS.

func benchQueue(b *testing.B, inFlight int) (*Queue, *Message) {
	cluster, err := StartCluster(b.Context(), ClusterConfig{Brokers: 1, Servers: 1, Broker: Config{LogFlushIntervalMessages: 1 << 40}})
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, cluster.Close()) })
	c, err := cluster.Connect(b.Context())
	require.NoError(b, err)
	q, err := c.NewQueue(QueueConfig{Name: "jobs", Topic: "jobs", InFlightMax: inFlight})
	require.NoError(b, err)
	b.ReportAllocs()
	return q, &Message{Value: make([]byte, 100)}
}

// BenchmarkQueueJob sends a job, receives it and waits for its verdict to be saved.
func BenchmarkQueueJob(b *testing.B) {
	q, job := benchQueue(b, 8)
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
	q, job := benchQueue(b, inFlight)
	require.NoError(b, q.Send(b.Context(), slices.Repeat([]*Message{job}, b.N)...))
	ctx, done := context.WithCancel(b.Context())
	defer done()
	b.ResetTimer()
	require.NoError(b, q.Receive(ctx, func(_ context.Context, m *Message) error {
		if m.Offset == int64(b.N-1) {
			done()
		}
		return nil
	}))
}

// BenchmarkFanOut sends a record and waits until each of a hundred consumers has it.
func BenchmarkFanOut(b *testing.B) {
	const consumers = 100
	q, record := benchQueue(b, 8)
	require.NoError(b, q.Send(b.Context()))
	var got sync.WaitGroup
	for range consumers {
		c, err := q.c.NewConsumer(ConsumerConfig{Topics: q.topics})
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
	q, text := benchQueue(b, 8)
	require.NoError(b, q.Send(b.Context()))
	ctx, fail := context.WithCancelCause(b.Context())
	go func() {
		fail(q.Receive(ctx, func(ctx context.Context, m *Message) error { return m.Reply(ctx, text) }))
	}()
	for b.Loop() {
		_, err := q.c.Request(ctx, q.cfg.Topic, text)
		require.NoError(b, err)
	}
}
