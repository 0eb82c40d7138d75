//go:build integration

package cluster

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
)

// hardened is a topic whose records are synced again before they are acknowledged, after some that were not.
type hardened struct {
	relax, harden func(r *rawClient)
}

var hardenings = map[string]hardened{
	"the topic's word": {
		func(r *rawClient) {
			require.Zero(r.t, r.alter("flush.messages", "1000", kmsg.IncrementalAlterConfigOpSet))
		},
		func(r *rawClient) {
			require.Zero(r.t, r.alter("flush.messages", "1", kmsg.IncrementalAlterConfigOpSet))
		},
	},
	"the brokers' word": {
		func(r *rawClient) { r.set("log.flush.interval.messages", "1000") },
		func(r *rawClient) { r.set("log.flush.interval.messages", "1") },
	},
}

// onFirst runs fn for each with a cluster in memory in which broker 1 alone has a partition of t. There a broker that
// is killed leaves what a machine does that lost power.
func onFirst(t *testing.T, fn func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient, partition int32, h hardened)) {
	for name, h := range hardenings {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
				c := startTestCluster(ctx, t, localcluster.Config{Brokers: 2, Servers: 1})
				r := newRawClient(ctx, t, c)
				defer r.close()
				r.create("t", 2, 1, nil)
				r.awaitTopic("t")
				h.relax(r)
				pause(ctx, time.Second) // the replicas follow
				partition := int32(0)
				if c.Leader("t", 0) != 1 {
					partition = 1
				}
				r.mustProduce("t", partition, -1, records(nil, "a"))
				pause(ctx, time.Second) // the segment's name is synced
				r.mustProduce("t", partition, -1, records(nil, "b"))
				fn(ctx, t, c, r, partition, h)
			})
		})
	}
}

// R9: what the topic was when the machine went down counts, not what it has become until the broker is back.
func TestRelaxedTopicsAreRemembered(t *testing.T) {
	onFirst(t, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient, partition int32, h hardened) {
		r.close()
		require.NoError(t, c.Kill(1))
		h.harden(r)
		require.NoError(t, c.Restart(ctx, 1))
		synctest.Wait()
		require.Equal(t, int32(-1), c.Leader("t", partition))
		r.close()
		r.electUnclean("t", partition)
		testwait.Until(t, "it leads", func() bool { return c.Leader("t", partition) == 1 })
		r.mustProduce("t", partition, -1, records(nil, "c"))
		r.close()
		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		testwait.Until(t, "it is trusted again", func() bool { return c.Leader("t", partition) == 1 })
	})
}

// Once everything is synced a topic is like one that was never relaxed.
func TestHardenedTopicsAreTrusted(t *testing.T) {
	onFirst(t, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient, partition int32, h hardened) {
		h.harden(r)
		pause(ctx, 3*upkeep.CheckpointPeriod)
		r.close()
		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		testwait.Until(t, "it leads", func() bool { return c.Leader("t", partition) == 1 })
		r.mustProduce("t", partition, -1, records(nil, "c"))
		require.Len(t, r.readAll(1, "t", partition), 3)
	})
}
