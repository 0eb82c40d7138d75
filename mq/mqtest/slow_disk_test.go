package mqtest_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// requireSilenceOnASlowDisk runs a program twice on a disk whose syncs take 250 ms, in each usual size.
func requireSilenceOnASlowDisk(t *testing.T, program func(ctx context.Context, t *testing.T, disk vfs.FS, size int)) {
	for _, size := range []int{1, 3, 5} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			log := testlog.Default(t)
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
				defer cancel()
				disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
					if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
						time.Sleep(250 * time.Millisecond)
					}
					return nil
				})

				program(ctx, t, disk, size)
				program(ctx, t, disk, size)
			})
			require.Empty(t, log.String())
		})
	}
}

// sendAndHandleJob sends a job, handles it, and shuts its client down.
func sendAndHandleJob(ctx context.Context, t *testing.T, connect func(context.Context) (*mq.Client, error)) {
	client, err := connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	jobs, err := client.NewQueue(mq.JobQueue("mail"))
	require.NoError(t, err)
	require.NoError(t, jobs.Send(ctx, &mq.Message{}))

	handled := false
	receiving, stop := context.WithCancel(ctx)
	defer stop()
	_ = jobs.Receive(receiving, func(context.Context, *mq.Message) error {
		handled = true
		time.AfterFunc(10*time.Second, stop)
		return nil
	})
	require.True(t, handled)
	require.NoError(t, client.Shutdown(ctx))
}

func TestEnsembleIsSilentOnASlowDisk(t *testing.T) {
	requireSilenceOnASlowDisk(t, func(ctx context.Context, t *testing.T, disk vfs.FS, size int) {
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: size, DataDir: "/zk", FS: disk})
		require.NoError(t, err)
		defer ensemble.Close()
		client, err := ensemble.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()

		require.NoError(t, client.EnsurePath(ctx, "/a/b"))
		require.NoError(t, client.Close())
		require.NoError(t, ensemble.Shutdown(ctx))
	})
}

func TestClusterIsSilentOnASlowDisk(t *testing.T) {
	requireSilenceOnASlowDisk(t, func(ctx context.Context, t *testing.T, disk vfs.FS, size int) {
		cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: size, Servers: size, DataDir: "/bus", FS: disk})
		require.NoError(t, err)
		defer cluster.Close()

		require.NoError(t, cluster.Ready(ctx))
		sendAndHandleJob(ctx, t, cluster.Connect)
		require.NoError(t, cluster.Shutdown(ctx))
	})
}

func TestNodesAreSilentOnASlowDisk(t *testing.T) {
	requireSilenceOnASlowDisk(t, func(ctx context.Context, t *testing.T, disk vfs.FS, size int) {
		network := zk.NewMemoryNetwork()
		hosts := []string{"a", "b", "c", "d", "e"}[:size]
		nodes := make([]*mq.Node, size)
		var all errgroup.Group
		for i, host := range hosts {
			all.Go(func() error {
				node, err := mq.StartNode(ctx, mq.NodeConfig{ID: int32(i + 1), Hosts: hosts, Network: network, FS: disk, DataDir: "/" + host})
				if err != nil {
					return err
				}
				t.Cleanup(func() { _ = node.Close() })
				nodes[i] = node
				return node.Ready(ctx)
			})
		}
		require.NoError(t, all.Wait())

		sendAndHandleJob(ctx, t, nodes[0].Connect)
		for _, node := range nodes {
			all.Go(func() error { return node.Shutdown(ctx) })
		}
		require.NoError(t, all.Wait())
	})
}
