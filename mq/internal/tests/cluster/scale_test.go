//go:build integration

package cluster

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
)

// lookedAt is how many times the fetchers of a cluster have looked at a partition.
func lookedAt(c *localcluster.Cluster) int {
	n := int64(0)
	for _, id := range c.IDs() {
		n += c.Broker(id).ReplicaHost().FetcherWork()
	}
	return int(n)
}

// awaitFull waits until a topic's partitions all have three replicas in sync.
func awaitFull(t *testing.T, ctx context.Context, c *localcluster.Cluster, topic string, partitions int32) {
	t.Helper()
	testwait.Until(t, "all in sync", func() bool {
		for p := range partitions {
			if len(c.InSync(topic, p)) < 3 || c.Leader(topic, p) < 0 {
				return false
			}
		}
		return true
	})
}

// A record costs followers no look at partitions that are idle, nor do these cost anything while time passes.
func TestIdlePartitionsAreNotLookedAt(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		const partitions = 1000
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", partitions, 3, nil)
		r.awaitTopic("t")
		awaitFull(t, ctx, c, "t", partitions)
		r.mustProduce("t", 0, -1, records(nil, "a"))
		pause(ctx, 2*time.Second)
		synctest.Wait()
		before := lookedAt(c)
		const n = 10
		for i := range n {
			r.mustProduce("t", 0, -1, records(nil, fmt.Sprint(i)))
		}
		pause(ctx, 5*time.Second)
		synctest.Wait()
		require.LessOrEqual(t, lookedAt(c)-before, n*10, "looks at partitions for %d records in one of %d", n, partitions)
	})
}

// Leaders of the first releases keep no fetch sessions, nor do those that have no memory left for one.
func TestReplicationWithoutSessions(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Broker: brokercfg.Config{QueuedRequestBytesMax: 100}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 5, 3, nil)
		r.awaitTopic("t")
		for i := range 20 {
			r.mustProduce("t", int32(i%5), -1, records(nil, fmt.Sprint(i)))
		}
		require.NoError(t, c.Kill(3))
		r.mustProduce("t", 0, -1, records(nil, "b"))
		r.close()
		require.NoError(t, c.Restart(ctx, 3))
		for p := range int32(5) {
			r.mustProduce("t", p, -1, records(nil, "c"))
			sameLogs(t, ctx, c, "t", p)
		}
		awaitFull(t, ctx, c, "t", 5)
	})
}
