package mq

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Tests in package mq cannot import package harness, which imports mq, so they have these few helpers of their own.

// inBubble runs a test in a bubble, with a bound in the bubble's time.
func inBubble(t *testing.T, limit time.Duration, fn func(ctx context.Context, t *testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		fn(ctx, t)
	})
}

// startTestCluster starts a cluster that ends with the test's bubble.
func startTestCluster(ctx context.Context, t *testing.T, cfg ClusterConfig) *Cluster {
	t.Helper()
	c, err := StartCluster(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Errorf("closing the cluster: %v", err)
		}
	})
	return c
}

// withClient runs fn in a bubble with a cluster and a client of it.
func withClient(t *testing.T, cfg ClusterConfig, fn func(ctx context.Context, t *testing.T, c *Cluster, client *Client)) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, cfg)
		client, err := c.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		fn(ctx, t, c, client)
	})
}

// firstSend returns the error of one record, sent in a transaction if there is an id.
func firstSend(ctx context.Context, client *Client, transactionalID, topic string) error {
	p, err := client.NewProducer(ProducerConfig{TransactionalID: transactionalID})
	if err != nil {
		return err
	}
	defer p.Close()
	if transactionalID == "" {
		return p.SendSync(ctx, &Record{Topic: topic})
	}
	return p.Transact(ctx, func(tx *Transaction) error { return tx.Send(&Record{Topic: topic}) })
}

// awaitValue consumes up to a record with that value.
func awaitValue(ctx context.Context, t *testing.T, k *Consumer, value string) {
	t.Helper()
	for r, err := range k.Records(ctx) {
		require.NoError(t, err)
		if string(r.Value) == value {
			return
		}
	}
	require.Fail(t, "no record", value)
}

// jobQueueWith returns a job queue to which it has sent some jobs.
func jobQueueWith(ctx context.Context, t *testing.T, client *Client, name string, jobs ...string) *Queue {
	t.Helper()
	q, err := client.NewQueue(JobQueue(name))
	require.NoError(t, err)
	for _, job := range jobs {
		require.NoError(t, q.Send(ctx, &Message{Value: []byte(job)}))
	}
	return q
}

// requireEmptyBuffer checks that the producer's buffer has space for exactly BufferBytesMax.
func requireEmptyBuffer(t *testing.T, p *Producer) {
	t.Helper()
	require.True(t, p.engine.TryReserve(p.cfg.BufferBytesMax), "bytes were not released")
	require.False(t, p.engine.TryReserve(1), "bytes were released twice")
	p.engine.Release(p.cfg.BufferBytesMax)
}
