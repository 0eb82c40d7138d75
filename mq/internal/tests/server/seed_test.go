//go:build integration

package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// These tests show that no seed makes a broker repeat an id.

// Two topics with one id would share one log.
func TestSeededClusterRepeatsNoTopicID(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: vfs.NewMem(), Seed: 42}
		ids := map[[16]byte]bool{}
		for _, topic := range []string{"orders", "payments", "refunds"} {
			cluster := harness.StartCluster(ctx, t, cfg)
			client := harness.Must(cluster.Connect(ctx))
			require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1}))
			ids[harness.Must(client.DescribeTopic(ctx, topic)).ID] = true

			record := &mq.Record{Topic: topic}
			require.NoError(t, harness.Must(client.NewProducer(mq.ProducerConfig{})).SendSync(ctx, record))
			require.Zero(t, record.Offset, topic)
			require.NoError(t, client.Shutdown(ctx))
			require.NoError(t, cluster.Shutdown(ctx))
		}
		require.Len(t, ids, 3)
	})
}

// An empty ensemble gets a new cluster id, which must differ from the one in the broker's directory.
func TestBrokerRefusesAnEmptyEnsemble(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cfg := mq.Config{DataDir: "data", FS: vfs.NewMem(), Logger: new(testlog.Buffer).Logger()}
		runBesideNewEnsemble := func() error {
			network := zk.NewMemoryNetwork()
			ensemble := harness.Must(zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Network: network}))
			defer ensemble.Close()
			cfg.Network = network
			cfg.Zookeeper = ensemble.ClientConfig()
			broker, err := mq.StartBroker(ctx, cfg)
			if err != nil {
				return err
			}
			return broker.Shutdown(ctx)
		}

		require.NoError(t, runBesideNewEnsemble())
		require.ErrorContains(t, runBesideNewEnsemble(), "belongs to cluster")
	})
}
