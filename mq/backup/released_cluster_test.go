package backup_test

import (
	"context"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Each of the clusterArchives has the directories of three nodes that were stopped one by one. So the states of its
// partitions name eligible replicas.
var clusterArchives = []string{
	"cluster-8a06a971.zip", "cluster-9f500910.zip", "cluster-1c5f01bd.zip", "cluster-d6db5714.zip",
	"cluster-342e7990.zip", "cluster-e1aba2bd.zip", "cluster-8f3778ef.zip", "cluster-1f4a2d01.zip",
}

// startFirstNodes starts the first nodes of three, and returns them with a client.
func startFirstNodes(t *testing.T, dir string, count int) ([]*mq.Node, *mq.Client) {
	hosts := []string{"a", "b", "c"}
	network := zk.NewMemoryNetwork()
	nodes := make([]*mq.Node, count)
	var starts errgroup.Group
	for i, host := range hosts[:count] {
		starts.Go(func() (err error) {
			nodes[i], err = mq.StartNode(t.Context(), mq.NodeConfig{
				ID: int32(i + 1), Hosts: hosts, DataDir: filepath.Join(dir, host), Network: network.Host(host),
				AllowInsecure: true, Logger: slog.New(slog.DiscardHandler),
			})
			return err
		})
	}
	require.NoError(t, starts.Wait())
	for _, node := range nodes {
		t.Cleanup(func() { _ = node.Close() })
		testwait.Within(t, time.Minute, "the node serves", func() bool { return node.Serving() == nil })
	}

	client := must(nodes[0].Connect(t.Context()))(t)
	t.Cleanup(func() { _ = client.Close() })
	return nodes, client
}

func archiveCluster(t *testing.T, archive string) {
	dir := t.TempDir()
	nodes, client := startFirstNodes(t, dir, 3)
	require.NoError(t, must(client.NewQueue(mq.JobQueue("mail")))(t).Send(t.Context(), &mq.Message{Value: []byte("tea")}))
	require.NoError(t, client.Close())
	for _, node := range nodes {
		require.NoError(t, node.Shutdown(t.Context()))
	}
	zipDirectory(t, archive, dir)
}

// checkClusterArchive receives the job without the node that stopped last.
func checkClusterArchive(t *testing.T, archive string) {
	testwait.Sleep(10 * time.Minute) // every bubble begins at the instant at which the archive was begun
	_, client := startFirstNodes(t, unzip(t, archive), 2)

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var got string
	require.NoError(t, must(client.NewQueue(mq.JobQueue("mail")))(t).Receive(ctx, func(_ context.Context, job *mq.Message) error {
		got = string(job.Value)
		cancel()
		return nil
	}))
	require.Equal(t, "tea", got)
}
