package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The brokers stop one after the other, and the last one has too few replicas left to save anything.
func TestClusterShutdownUnderAHandlerUsesUpNoDelivery(t *testing.T) {
	disk := vfs.NewMem()
	for life := range 3 {
		inBubble(t, time.Minute, func(ctx context.Context, tt *testing.T) {
			cluster := startTestCluster(ctx, tt, ClusterConfig{Brokers: 3, Servers: 1, DataDir: "/data", FS: disk})
			c, err := cluster.Connect(ctx)
			require.NoError(tt, err)
			defer c.Close()
			t := &queueTest{tt, ctx, cluster, c}
			q := t.queue(QueueConfig{DeliveriesMax: 1})
			if life == 0 {
				require.NoError(t, c.CreateTopic(ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{3, 2, 1}}}))
				require.NoError(t, q.Send(ctx, numbered(1)...))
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
