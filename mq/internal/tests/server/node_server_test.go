//go:build integration

package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// The disk hangs under the node whose server leads. Its broker reaches no other server, so its session has to end.
func TestNodeWhoseServerStalls(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		awaitReady(m, 1, 2, 3)
		sick := int32(m.Nodes[1].Server().Status().Leader)
		m.Disks[sick].Hang()
		defer m.Disks[sick].Resume()
		within, cancel := context.WithTimeout(m.Ctx, 10*time.Second)
		defer cancel()
		session, err := zk.Connect(within, m.Nodes[sick%3+1].ZookeeperConfig()) // the first write reveals the stall
		require.NoError(m, err)
		defer session.Abandon()
		testwait.Until(m.T, "the broker is still registered", func() bool {
			brokers, _, err := session.Children(within, "/brokers/ids")
			return err == nil && len(brokers) == 2
		})
		require.ErrorContains(m, m.Nodes[sick].Health(), "its disk has stalled")
		m.Disks[sick].Resume()
		awaitReady(m, 1, 2, 3)
	})
}

// A node's server is damaged while the node is down. The node starts all the same.
func TestNodeRepairsItsServer(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		awaitReady(m, 1, 2, 3)
		id := m.Nodes[1].Broker().ClusterID()
		m.Kill(2)
		require.NoError(m, vfs.WriteFile(m.Disks[2], "data/zk-2/log/MANIFEST", []byte("rotten")))
		m.Start(2)
		awaitReady(m, 1, 2, 3)
		require.Equal(m, id, m.Nodes[2].Broker().ClusterID())
		require.EqualValues(m, 1, m.Nodes[2].Server().Stats().Repairs)
	})
}

func TestClusterRepairsAServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 3, DataDir: "data", FS: vfs.NewMem()}
		c := harness.StartCluster(t.Context(), t, cfg)
		id := c.Broker(1).ClusterID()
		require.NoError(t, c.Shutdown(t.Context()))
		require.NoError(t, vfs.Remove(cfg.FS, "data/zk-3/epochs"))
		c = harness.StartCluster(t.Context(), t, cfg)
		require.Equal(t, id, c.Broker(1).ClusterID())
		require.EqualValues(t, 1, c.Ensemble().Server(3).Stats().Repairs)
	})
}
