package broker

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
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
		z, err := c.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer z.Close()
		before, err := z.Exists(ctx, layout.IncarnationPath(1))
		require.NoError(t, err)
		require.NoError(t, c.Kill(1))
		c.mu.brokers[1].listen[0].Address = "mq-1:9093"
		soon, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		require.ErrorIs(t, c.Restart(soon, 1), context.DeadlineExceeded)
		after, err := z.Exists(ctx, layout.IncarnationPath(1))
		require.NoError(t, err)
		require.Equal(t, before, after, "the original is not fenced")
	})
}

// The holder of the very same lock is no copy.
func TestSameLockAtAnotherAddress(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux names its files")
	}
	inBubble(t, 20*time.Second, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, DataDir: t.TempDir(), Broker: brokercfg.Config{ZookeeperSessionTimeout: 40 * time.Second}})
		require.NoError(t, c.Kill(1))
		c.mu.brokers[1].listen[0].Address = "mq-1:9093"
		require.NoError(t, c.Restart(ctx, 1))
		require.NoError(t, c.Close())
	})
}
