//go:build integration

package cluster

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
)

// Retention acts while records come, on every replica, and brokers in memory give back what it takes.
func TestRetentionFollowsGrowth(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Servers: 1, Broker: brokercfg.Config{LogRetentionCheckInterval: 24 * time.Hour}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		const retained, segment = 2 << 20, 256 << 10
		r.create("t", 1, 3, map[string]string{"retention.bytes": "2097152", "segment.bytes": "262144"})
		before := map[int32]int64{}
		held := func(id int32) int64 {
			use := c.Disk(id).Use()
			return use.Files + use.Undo
		}
		for _, id := range c.IDs() {
			before[id] = held(id)
		}
		value := strings.Repeat("a", 500<<10)
		for i := range 40 {
			r.mustProduce("t", 0, -1, records(nil, value))
			if i%8 != 7 {
				continue
			}
			synctest.Wait()
			for _, id := range c.IDs() {
				// What came since retention was last due, the segment that is appended to, and small files.
				require.LessOrEqual(t, held(id)-before[id], int64(retained+1<<20+2*len(value)+segment), "broker %d after %d batches", id, i+1)
			}
		}
		require.NotZero(t, c.Broker(1).ReplicaHost().OfTopic("t")[0].Log().LogStart())
	})
}

// A topic whose records have all expired frees their disk space without another append, and goes on under another
// leader.
func TestQuietTopicFreesItsDiskSpace(t *testing.T) {
	broker := brokercfg.Config{LogRetention: 7 * 24 * time.Hour, LogRetentionCheckInterval: time.Second}
	withTopic(t, localcluster.Config{Broker: broker}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		for range 20 {
			r.mustProduce("t", 0, -1, records(nil, strings.Repeat("a", 10_000)))
		}
		for _, id := range c.IDs() {
			p, _ := c.Broker(id).ReplicaHost().Find("t", 0)
			testwait.Until(t, "only the last batch takes space", func() bool { return p.(*replicahost.Replica).Log().Size() < 20_000 })
		}
		leader := c.Leader("t", 0)
		require.NoError(t, c.Kill(leader))
		require.NoError(t, c.Restart(ctx, leader))
		require.EqualValues(t, 20, r.mustProduce("t", 0, -1, records(nil, "a")).BaseOffset)
		awaitFull(t, ctx, c, "t", 1)
	})
}
