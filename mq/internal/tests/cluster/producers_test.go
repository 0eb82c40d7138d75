//go:build integration

package cluster

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A replica is away while a producer's batches are written and deleted. When it has caught up, lost power and become
// the leader, it recognizes a retry of such a batch, and takes the producer's next one.
func TestCopyAfterDeletionKnowsProducers(t *testing.T) {
	for name, deleted := range map[string]int64{"some records": 3, "all records": 4} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, localcluster.Config{Brokers: 2, Servers: 1}, 2, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
				inSync := func(n int) {
					testwait.Until(t, "the ISR has changed", func() bool { return len(c.InSync("t", 0)) == n })
				}
				r.mustProduce("t", 0, -1, records(&producerState{id: 7}, "a"))
				leader := c.Leader("t", 0)
				follower := 3 - leader
				require.NoError(t, c.Stop(ctx, follower))
				inSync(1)
				r.mustProduce("t", 0, 1, records(&producerState{id: 7, seq: 1}, "b", "c"))
				r.mustProduce("t", 0, 1, records(nil, "d"))
				p, code := c.Broker(leader).ReplicaHost().Find("t", 0)
				require.Equal(t, kerr.None, code)
				testwait.Until(t, "the records are deleted", func() bool {
					_, code := p.DeleteRecords(deleted)
					return code == kerr.None
				})
				require.NoError(t, c.Restart(ctx, follower))
				inSync(2)
				require.NoError(t, c.Kill(follower))
				inSync(1)
				require.NoError(t, c.Restart(ctx, follower))
				inSync(2)
				require.NoError(t, c.Stop(ctx, leader))

				require.EqualValues(t, 1, r.mustProduce("t", 0, 1, records(&producerState{id: 7, seq: 1}, "b", "c")).BaseOffset)
				require.EqualValues(t, 4, r.mustProduce("t", 0, 1, records(&producerState{id: 7, seq: 3}, "e")).BaseOffset)
			})
		})
	}
}
