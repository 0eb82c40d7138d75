//go:build integration

package cluster

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker whose ensemble was replaced by an empty one says so, and does not join that.
func TestReplacedEnsemble(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		start := func() *zk.Ensemble {
			ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Network: network})
			require.NoError(t, err)
			return ens
		}
		first := start()
		log := &testlog.Buffer{}
		c := startTestCluster(ctx, t, localcluster.Config{
			Brokers: 1, Network: network, Zookeeper: zk.ClientConfig{Servers: []string{"zk-1:2181"}, Network: network},
			Logger: slog.New(slog.NewTextHandler(log, nil)),
		})
		id := c.Broker(1).ClusterID()
		require.NoError(t, first.Close())
		second := start()
		t.Cleanup(func() { require.NoError(t, second.Close()) })
		pause(ctx, time.Minute)
		require.Contains(t, log.String(), "belongs to cluster "+id)
		for line := range strings.Lines(log.String()) { // those of its ZooKeeper client, too
			require.Contains(t, line, "broker=1")
		}
	})
}
