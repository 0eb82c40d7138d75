package mq

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// openBus opens an address for the rest of the test, and returns the client with its log.
func openBus(ctx context.Context, t *testing.T, address string) (*Client, *testlog.Buffer) {
	t.Helper()
	log := new(testlog.Buffer)
	client, err := OpenWith(ctx, address, ClientConfig{Logger: log.Logger()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client, log
}

// jobQueueWith returns a job queue to which it has sent some jobs.
func jobQueueWith(ctx context.Context, t *testing.T, client *Client, name string, jobs ...string) *Queue {
	t.Helper()
	q, err := client.NewQueue(JobQueue(name))
	require.NoError(t, err)
	for _, job := range jobs {
		require.NoError(t, q.Send(ctx, &Message{Value: []byte(job)}))
	}
	return q
}

// takeJobs handles a job queue for some seconds of a bubble's time, and returns the jobs.
func takeJobs(ctx context.Context, t *testing.T, client *Client, name string) (jobs []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	require.NoError(t, jobQueueWith(ctx, t, client, name).Receive(ctx, func(_ context.Context, m *Message) error {
		jobs = append(jobs, string(m.Value))
		return nil
	}))
	return jobs
}

func TestOpenKeepsJobsInItsDirectory(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		dir := filepath.Join(t.TempDir(), "new", "bus")
		client, _ := openBus(ctx, t, "file:"+dir)
		require.Equal(t, []int32{1}, client.Embedded().IDs())
		require.NoError(t, client.Embedded().Health())
		jobQueueWith(ctx, t, client, "mail", "a")
		_, err := Open(ctx, "file:"+dir)
		require.ErrorContains(t, err, "lock")
		require.NoError(t, client.Close())

		for _, want := range [][]string{{"a"}, nil} {
			client, _ = openBus(ctx, t, "file:"+dir)
			require.Equal(t, want, takeJobs(ctx, t, client, "mail"))
			require.NoError(t, client.Shutdown(ctx))
		}

		_, err = RepairDataDir(ctx, dir, true)
		require.NoError(t, err)
		_, err = Open(ctx, "file:"+filepath.Join(dir, "mq-1"))
		require.ErrorContains(t, err, "name the directory that holds mq-1")
	})
}

func TestOpenStartsAllMembersOfAStoredCluster(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		dir := t.TempDir()
		cluster := startTestCluster(ctx, t, ClusterConfig{Brokers: 2, DataDir: dir})
		client, err := cluster.Connect(ctx)
		require.NoError(t, err)
		jobQueueWith(ctx, t, client, "mail", "a")
		require.NoError(t, client.Shutdown(ctx))
		require.NoError(t, cluster.Health(), "the client does not own this cluster")
		require.NoError(t, cluster.Shutdown(ctx))
		require.NoError(t, os.Mkdir(filepath.Join(dir, "mq-2026"), 0o700))

		client, _ = openBus(ctx, t, "file:"+dir)
		require.Len(t, client.Embedded().IDs(), 2)
		require.Len(t, client.Embedded().Ensemble().IDs(), 3)
		require.Equal(t, []string{"a"}, takeJobs(ctx, t, client, "mail"))
	})
}

// Once the directory is one of three nodes, opening it alone would split the cluster.
func TestOpenedDirectoryGrowsIntoNodes(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		client, _ := openBus(ctx, t, "file:"+dirs[0])
		jobQueueWith(ctx, t, client, "mail", "a")
		require.NoError(t, client.Shutdown(ctx))

		network := zk.NewMemoryNetwork()
		hosts := []string{"a", "b", "c"}
		nodes := make([]*Node, len(hosts))
		var starting errgroup.Group
		for i, host := range hosts {
			starting.Go(func() (err error) {
				cfg := NodeConfig{ID: int32(i + 1), Hosts: hosts, DataDir: dirs[i], Network: network.Host(host)}
				nodes[i], err = StartNode(ctx, cfg)
				return err
			})
		}
		require.NoError(t, starting.Wait())
		client, err := OpenWith(ctx, "kafka://b,c", ClientConfig{Network: network})
		require.NoError(t, err)
		require.Nil(t, client.Embedded())
		require.Equal(t, []string{"a"}, takeJobs(ctx, t, client, "mail"))
		require.NoError(t, client.Shutdown(ctx))
		for _, node := range nodes {
			require.NoError(t, node.Close())
		}

		for _, dir := range dirs {
			client, err := Open(ctx, "file:"+dir)
			if err == nil {
				defer client.Close()
			}
			require.ErrorContains(t, err, "one node of several")

			for _, cfg := range []ClusterConfig{{}, {Brokers: 1, Servers: 1}, {Brokers: 1, Servers: 1, FS: struct{ vfs.FS }{vfs.OS}}} {
				cfg.DataDir = dir
				cluster, err := StartCluster(ctx, cfg)
				if err == nil {
					defer cluster.Close()
				}
				require.ErrorContains(t, err, "one node of several")
			}
		}

		// A survivor holds the whole truth.
		_, err = zk.Recover(zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "localhost:0"}}, DataDir: filepath.Join(dirs[0], "zk-1")})
		require.NoError(t, err)
		startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, DataDir: dirs[0]})
	})
}

func TestOpenSecuredCluster(t *testing.T) {
	users := SASLConfig{SCRAMUsers: map[string]string{"carol": "s@cret/?"}}
	withSecured(t, 1, users, func(ctx context.Context, t *testing.T, s *secured) {
		var log testlog.Buffer
		open := func(address string) error {
			client, err := OpenWith(ctx, address, ClientConfig{Network: s.Network(), Logger: log.Logger()})
			if err != nil {
				return err
			}
			return client.Shutdown(ctx)
		}
		require.NoError(t, open("kafka://carol:s@cret/%3F@mq-1?ca="+s.ca.File))
		require.NoError(t, open("kafka://mq-1:9093?ca="+s.ca.File+"&cert="+s.ca.Issue("Alice")))
		require.ErrorContains(t, open("kafka://carol:s@cret/%3F@mq-1?tls=true"), "certificate")

		err := open("kafka://carol:s@cret@mq-1?sasl=SCRAM-SHA-256&ca=" + s.ca.File)
		require.ErrorIs(t, err, ErrSASLAuthenticationFailed)
		require.NotContains(t, err.Error()+log.String(), "cret")
	})
}

func TestOpenIgnoresNoSetting(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		login := &SASLLogin{User: "u", Password: "p"}
		_, err := OpenWith(ctx, "mem:", ClientConfig{Seeds: []string{"a"}})
		require.ErrorContains(t, err, "ClientConfig.Seeds")
		_, err = OpenWith(ctx, "kafka://u:p@a", ClientConfig{SASL: login, Network: zk.NewMemoryNetwork()})
		require.ErrorContains(t, err, "ClientConfig.SASL")
		_, err = OpenWith(ctx, "mem:", ClientConfig{DialTimeout: -1})
		require.ErrorContains(t, err, "DialTimeout")

		var log testlog.Buffer
		client, err := OpenWith(ctx, "mem:", ClientConfig{SASL: login, Logger: log.Logger()})
		require.NoError(t, err)
		require.NoError(t, client.Shutdown(ctx))
		require.Equal(t, 1, log.Count("SASL are not used"))
	})
}
