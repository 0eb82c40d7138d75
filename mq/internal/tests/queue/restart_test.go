//go:build integration

package queue_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The brokers stop one after the other, and the last one has too few replicas left to save anything.
func TestClusterShutdownUnderAHandlerUsesUpNoDelivery(t *testing.T) {
	disk := vfs.NewMem()
	for life := range 3 {
		harness.InBubble(t, time.Minute, func(ctx context.Context, tt *testing.T) {
			cluster := harness.StartCluster(ctx, tt, mq.ClusterConfig{Brokers: 3, Servers: 1, DataDir: "/data", FS: disk})
			c, err := cluster.Connect(ctx)
			require.NoError(tt, err)
			defer c.Close()
			t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: cluster, Client: c}
			q := t.Queue(mq.QueueConfig{DeliveriesMax: 1})
			if life == 0 {
				require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{3, 2, 1}}}))
				require.NoError(t, q.Send(ctx, harness.Numbered(1)...))
			}
			for m, err := range q.Messages(ctx) {
				require.NoError(t, err)
				require.Equal(t, 1, m.Deliveries)
				require.NoError(t, cluster.Shutdown(ctx))
				return
			}
			t.Fatalf("the message is given up after %d stops", life)
		})
	}
}
