//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A subscriber's filter passes over a long log that is not in the disk's cache. The other queues share connections with
// it, so the broker must not serve a connection's fetches in turn.
func TestFilterOnAColdLogStallsNoOtherQueue(t *testing.T) {
	const events, quickQueues, rounds = 1024, 8, 40
	var cold atomic.Bool
	var slowReads atomic.Int64
	disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && op.Len > 32<<10 && cold.Load() {
			slowReads.Add(1)
			testwait.Sleep(50 * time.Millisecond)
		}
		return nil
	})

	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "bus", FS: disk})
		client := harness.Must(cluster.Connect(ctx))
		defer client.Close()
		cfg := mq.EventQueue("refunds", "orders")
		cfg.Filter.Subjects = []string{"refund"}
		cfg.Concurrency = 1
		refunds := harness.Must(client.NewQueue(cfg))
		// The handler waits, so that a new fetch finds the queue's state loaded, and begins to read at once.
		isCold := make(chan struct{})
		go refunds.Receive(ctx, func(context.Context, *mq.Message) error {
			<-isCold
			return nil
		})
		for range 10 {
			require.NoError(t, refunds.Send(ctx, &mq.Message{Subject: "refund"}))
			testwait.Sleep(100 * time.Millisecond)
		}
		producer := harness.Must(client.NewProducer(mq.ProducerConfig{}))
		for range events {
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "orders", Value: harness.Noise(8 << 10)}))
		}

		waits := make(chan time.Duration, quickQueues*rounds)
		var quick []*mq.Queue
		for i := range quickQueues {
			q := harness.Must(client.NewQueue(mq.JobQueue(fmt.Sprint("mail", i))))
			go q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
				waits <- time.Since(m.Timestamp)
				return nil
			})
			quick = append(quick, q)
			testwait.Sleep(time.Second)
		}

		cold.Store(true)
		close(isCold)
		for range rounds {
			for _, q := range quick {
				require.NoError(t, q.Send(ctx, &mq.Message{}))
			}
			testwait.Sleep(100 * time.Millisecond)
		}
		require.Greater(t, slowReads.Load(), int64(50))
		for range quickQueues * rounds {
			require.Less(t, <-waits, 500*time.Millisecond)
		}
	})
}
