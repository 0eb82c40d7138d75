//go:build integration

package client_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

func TestOpenKeepsJobsInItsDirectory(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		dir := filepath.Join(t.TempDir(), "new", "bus")
		client, _ := harness.OpenBus(ctx, t, "file:"+dir)
		require.Equal(t, []int32{1}, client.Embedded().IDs())
		require.NoError(t, client.Embedded().Health())
		harness.JobQueueWith(ctx, t, client, "mail", "a")
		_, err := mq.Open(ctx, "file:"+dir)
		require.ErrorContains(t, err, "lock")
		require.NoError(t, client.Close())

		for _, want := range [][]string{{"a"}, nil} {
			client, _ = harness.OpenBus(ctx, t, "file:"+dir)
			require.Equal(t, want, harness.TakeJobs(ctx, t, client, "mail"))
			require.NoError(t, client.Shutdown(ctx))
		}

		_, err = mq.RepairDataDir(ctx, dir, true)
		require.NoError(t, err)
		_, err = mq.Open(ctx, "file:"+filepath.Join(dir, "mq-1"))
		require.ErrorContains(t, err, "name the directory that holds mq-1")
	})
}

func TestOpenStartsAllMembersOfAStoredCluster(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		dir := t.TempDir()
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 2, DataDir: dir})
		client, err := cluster.Connect(ctx)
		require.NoError(t, err)
		harness.JobQueueWith(ctx, t, client, "mail", "a")
		require.NoError(t, client.Shutdown(ctx))
		require.NoError(t, cluster.Health(), "the client does not own this cluster")
		require.NoError(t, cluster.Shutdown(ctx))
		require.NoError(t, os.Mkdir(filepath.Join(dir, "mq-2026"), 0o700))

		client, _ = harness.OpenBus(ctx, t, "file:"+dir)
		require.Len(t, client.Embedded().IDs(), 2)
		require.Len(t, client.Embedded().Ensemble().IDs(), 3)
		require.Equal(t, []string{"a"}, harness.TakeJobs(ctx, t, client, "mail"))
	})
}

// Once the directory is one of three nodes, opening it alone would split the cluster.
func TestOpenedDirectoryGrowsIntoNodes(t *testing.T) {
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		client, _ := harness.OpenBus(ctx, t, "file:"+dirs[0])
		harness.JobQueueWith(ctx, t, client, "mail", "a")
		require.NoError(t, client.Shutdown(ctx))

		network := zk.NewMemoryNetwork()
		hosts := []string{"a", "b", "c"}
		nodes := make([]*mq.Node, len(hosts))
		var starting errgroup.Group
		for i, host := range hosts {
			starting.Go(func() (err error) {
				cfg := mq.NodeConfig{ID: int32(i + 1), Hosts: hosts, DataDir: dirs[i], Network: network.Host(host)}
				nodes[i], err = mq.StartNode(ctx, cfg)
				return err
			})
		}
		require.NoError(t, starting.Wait())
		client, err := mq.OpenWith(ctx, "kafka://b,c", mq.ClientConfig{Network: network})
		require.NoError(t, err)
		require.Nil(t, client.Embedded())
		require.Equal(t, []string{"a"}, harness.TakeJobs(ctx, t, client, "mail"))
		require.NoError(t, client.Shutdown(ctx))
		for _, node := range nodes {
			require.NoError(t, node.Close())
		}

		for _, dir := range dirs {
			client, err := mq.Open(ctx, "file:"+dir)
			if err == nil {
				defer client.Close()
			}
			require.ErrorContains(t, err, "one node of several")

			for _, cfg := range []mq.ClusterConfig{{}, {Brokers: 1, Servers: 1}, {Brokers: 1, Servers: 1, FS: struct{ vfs.FS }{vfs.OS}}} {
				cfg.DataDir = dir
				cluster, err := mq.StartCluster(ctx, cfg)
				if err == nil {
					defer cluster.Close()
				}
				require.ErrorContains(t, err, "one node of several")
			}
		}

		// A survivor holds the whole truth.
		_, err = zk.Recover(zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "localhost:0"}}, DataDir: filepath.Join(dirs[0], "zk-1")})
		require.NoError(t, err)
		harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dirs[0]})
	})
}

func TestOpenSecuredCluster(t *testing.T) {
	users := mq.SASLConfig{SCRAMUsers: map[string]string{"carol": "s@cret/?"}}
	harness.WithSecured(t, 1, users, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		var log testlog.Buffer
		open := func(address string) error {
			client, err := mq.OpenWith(ctx, address, mq.ClientConfig{Network: s.Network(), Logger: log.Logger()})
			if err != nil {
				return err
			}
			return client.Shutdown(ctx)
		}
		require.NoError(t, open("kafka://carol:s@cret/%3F@mq-1?ca="+s.CA.File))
		require.NoError(t, open("kafka://mq-1:9093?ca="+s.CA.File+"&cert="+s.CA.Issue("Alice")))
		require.ErrorContains(t, open("kafka://carol:s@cret/%3F@mq-1?tls=true"), "certificate")

		err := open("kafka://carol:s@cret@mq-1?sasl=SCRAM-SHA-256&ca=" + s.CA.File)
		require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
		require.NotContains(t, err.Error()+log.String(), "cret")
	})
}

func TestOpenIgnoresNoSetting(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		login := &mq.SASLLogin{User: "u", Password: "p"}
		_, err := mq.OpenWith(ctx, "mem:", mq.ClientConfig{Seeds: []string{"a"}})
		require.ErrorContains(t, err, "ClientConfig.Seeds")
		_, err = mq.OpenWith(ctx, "kafka://u:p@a", mq.ClientConfig{SASL: login, Network: zk.NewMemoryNetwork()})
		require.ErrorContains(t, err, "ClientConfig.SASL")
		_, err = mq.OpenWith(ctx, "mem:", mq.ClientConfig{DialTimeout: -1})
		require.ErrorContains(t, err, "DialTimeout")

		var log testlog.Buffer
		client, err := mq.OpenWith(ctx, "mem:", mq.ClientConfig{SASL: login, Logger: log.Logger()})
		require.NoError(t, err)
		require.NoError(t, client.Shutdown(ctx))
		require.Equal(t, 1, log.Count("SASL are not used"))
	})
}
