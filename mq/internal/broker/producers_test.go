package broker

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// A replica is away while a producer's batches are written and deleted. When it has caught up, lost power and become
// the leader, it recognizes a retry of such a batch, and takes the producer's next one.
func TestCopyAfterDeletionKnowsProducers(t *testing.T) {
	for name, deleted := range map[string]int64{"some records": 3, "all records": 4} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, ClusterConfig{Brokers: 2, Servers: 1}, 2, func(ctx context.Context, t *testing.T, c *Cluster, r *rawClient) {
				inSync := func(n int) {
					eventually(t, ctx, "the ISR has changed", func() bool { return len(c.InSync("t", 0)) == n })
				}
				r.mustProduce("t", 0, -1, records(&producerState{id: 7}, "a"))
				leader := c.Leader("t", 0)
				follower := 3 - leader
				require.NoError(t, c.Stop(ctx, follower))
				inSync(1)
				r.mustProduce("t", 0, 1, records(&producerState{id: 7, seq: 1}, "b", "c"))
				r.mustProduce("t", 0, 1, records(nil, "d"))
				p, code := c.Broker(leader).host.Find("t", 0)
				require.Equal(t, kerr.None, code)
				eventually(t, ctx, "the records are deleted", func() bool {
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

// A broker that is killed more often than it checks for idle producers forgets them all the same, and no sooner.
func TestProducersExpireAcrossRestarts(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cfg := brokercfg.Config{Properties: map[string]string{"producer.id.expiration.ms": "50000"}}
		c := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, Broker: cfg})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, nil)
		r.mustProduce("t", 0, -1, records(&producerState{id: 7}, "a"))
		for run, want := range []int{1, 1, 1, 0, 0} {
			pause(ctx, 20*time.Second)
			p, _ := c.Broker(1).host.Find("t", 0)
			producers, code := p.Producers()
			require.Equal(t, kerr.None, code)
			require.Len(t, producers, want, "run %d", run)
			require.NoError(t, c.Kill(1))
			require.NoError(t, c.Restart(ctx, 1))
		}
	})
}
