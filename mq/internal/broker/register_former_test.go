package broker

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Brokers whose processes were killed come back while their former sessions, the controller's among them, are still
// alive: the test ends before those do. No replica has to leave an in-sync set for that.
func TestDeadProcessesAreNotWaitedFor(t *testing.T) {
	inBubble(t, 20*time.Second, func(ctx context.Context, t *testing.T) {
		const partitions = 30
		cfg := ClusterConfig{DataDir: "data", FS: vfs.NewMem(), Broker: brokercfg.Config{ZookeeperSessionTimeout: 40 * time.Second}}
		for life := range 3 {
			c := startTestCluster(ctx, t, cfg)
			r := newRawClient(ctx, t, c)
			if life == 0 {
				r.create("t", partitions, 3, nil)
			}
			awaitFull(t, ctx, c, "t", partitions)
			for i := range int32(partitions) {
				require.EqualValues(t, life, r.mustProduce("t", i, -1, records(nil, "a")).BaseOffset)
				p, _ := c.newest("t", i)
				require.Equal(t, p.Replicas[0], p.State.Leader)
			}
			r.close()
			require.NoError(t, c.Close())
		}
	})
}

// The same directory at another address may be a copy, whose original runs.
func TestAnotherAddressWaitsForTheSession(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, ClusterConfig{DataDir: "data", FS: vfs.NewMem(), Broker: brokercfg.Config{ZookeeperSessionTimeout: 40 * time.Second}})
		require.NoError(t, c.Kill(1))
		c.mu.brokers[1].listen[0].Address = "mq-1:9093"
		soon, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		require.ErrorIs(t, c.Restart(soon, 1), context.DeadlineExceeded)
	})
}
