//go:build integration

package cluster

import (
	"context"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Brokers whose processes were killed come back while their former sessions, the controller's among them, are still
// alive: the test ends before those do. No replica has to leave an in-sync set for that.
func TestDeadProcessesAreNotWaitedFor(t *testing.T) {
	inBubble(t, 20*time.Second, func(ctx context.Context, t *testing.T) {
		const partitions = 30
		cfg := localcluster.Config{DataDir: "data", FS: vfs.NewMem(), Broker: brokercfg.Config{ZookeeperSessionTimeout: 40 * time.Second}}
		for life := range 3 {
			c := startTestCluster(ctx, t, cfg)
			r := newRawClient(ctx, t, c)
			if life == 0 {
				r.create("t", partitions, 3, nil)
			}
			awaitFull(t, ctx, c, "t", partitions)
			for i := range int32(partitions) {
				require.EqualValues(t, life, r.mustProduce("t", i, -1, records(nil, "a")).BaseOffset)
				p, _ := c.Partition("t", i)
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
		c := startTestCluster(ctx, t, localcluster.Config{DataDir: "data", FS: vfs.NewMem(), Broker: brokercfg.Config{ZookeeperSessionTimeout: 40 * time.Second}})
		z, err := c.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer z.Close()
		before, err := z.Exists(ctx, zklayout.IncarnationPath(1))
		require.NoError(t, err)
		require.NoError(t, c.Kill(1))
		c.SetAddress(1, "mq-1:9093")
		soon, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		require.ErrorIs(t, c.Restart(soon, 1), context.DeadlineExceeded)
		after, err := z.Exists(ctx, zklayout.IncarnationPath(1))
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
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, DataDir: t.TempDir(), Broker: brokercfg.Config{ZookeeperSessionTimeout: 40 * time.Second}})
		require.NoError(t, c.Kill(1))
		c.SetAddress(1, "mq-1:9093")
		require.NoError(t, c.Restart(ctx, 1))
		require.NoError(t, c.Close())
	})
}

// A copy on the same machine, which advertises its original's address, leaves that alone.
func TestCopyWithTheSameAddress(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux names its files")
	}
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, DataDir: t.TempDir()})
		require.NoError(t, c.Kill(1)) // so that no file changes while it is copied
		cfg, copied := c.BrokerConfig(1), t.TempDir()
		require.NoError(t, os.CopyFS(copied, os.DirFS(cfg.DataDir)))
		require.NoError(t, c.Restart(ctx, 1))
		cfg.DataDir, cfg.Network = copied, memoryOf(c).Host("copy")
		cfg.Listeners = []brokercfg.Listener{{Name: cfg.Listeners[0].Name, Address: "copy:9092", Advertised: c.Broker(1).Addr()}}
		requireUndisturbed(ctx, t, c, func() error {
			b, err := broker.Start(ctx, cfg)
			if err == nil {
				_ = b.Close()
			}
			return err
		})
		require.NoError(t, c.Close())
	})
}

// So does a copy of a cluster on the original's ensemble, though the registration is from before an election.
func TestCopyOnTheSameEnsemble(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer e.Close()
		disk := vfs.NewMem()
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Ensemble: e, DataDir: "data", FS: disk})
		require.NoError(t, e.Kill(1))
		require.NoError(t, e.Restart(ctx, 1))
		pause(ctx, 3*time.Second)
		requireUndisturbed(ctx, t, c, func() error {
			listen := func(int32) []brokercfg.Listener {
				return []brokercfg.Listener{{Name: "PLAINTEXT", Address: "mq-1:9093"}}
			}
			other, err := localcluster.Start(ctx, localcluster.Config{Brokers: 1, Ensemble: e, DataDir: "data", FS: disk.Clone(), Listen: listen})
			if err == nil {
				_ = other.Close()
			}
			return err
		})
		require.NoError(t, c.Close())
	})
}

// requireUndisturbed checks that start is refused, and neither fences broker 1 nor ends its registration.
func requireUndisturbed(ctx context.Context, t *testing.T, c *localcluster.Cluster, start func() error) {
	z, err := c.Ensemble().Connect(ctx)
	require.NoError(t, err)
	read := zk.GetOp(zklayout.IncarnationPath(1))
	before, err := z.MultiRead(ctx, read, zk.GetOp(zklayout.BrokerPath(1)))
	require.NoError(t, err)
	require.NoError(t, z.Close())
	require.ErrorContains(t, start(), "broker 1 is registered already")
	after, err := c.Broker(1).View().Session().ZK.MultiRead(ctx, read, zk.GetOp(zklayout.BrokerPath(1)))
	require.NoError(t, err)
	require.Equal(t, before, after)
}
