//go:build integration

package client_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// R9: a partition whose last in-sync replica may have lost records waits for an operator, and tells producers so.
func TestElectLeaders(t *testing.T) {
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: t.TempDir()}
		run := func(fn func(c *mq.Cluster, client *mq.Client)) {
			c, err := mq.StartCluster(ctx, cfg)
			require.NoError(t, err)
			defer c.Close()
			client, err := c.Connect(ctx)
			require.NoError(t, err)
			defer client.Close()
			fn(c, client)
		}
		send := func(client *mq.Client) error {
			p, err := client.NewProducer(mq.ProducerConfig{DeliveryTimeout: time.Second})
			require.NoError(t, err)
			defer p.Close()
			return p.SendSync(ctx, &mq.Record{Topic: "t"})
		}
		run(func(_ *mq.Cluster, client *mq.Client) {
			require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Configs: map[string]string{"flush.messages": "1000"}}))
			require.NoError(t, send(client))
		})
		require.NoError(t, os.WriteFile(filepath.Join(cfg.DataDir, "mq-1", "boot"), []byte("another boot"), 0o600))
		run(func(c *mq.Cluster, client *mq.Client) {
			synctest.Wait()
			require.Equal(t, int32(-1), c.Leader("t", 0))
			err := send(client)
			require.ErrorIs(t, err, mq.ErrDeliveryTimeout)
			require.ErrorContains(t, err, "t/0")
			require.ErrorContains(t, err, "may have lost records")
			tp := mq.TopicPartition{Topic: "t"}
			require.ErrorIs(t, client.ElectLeaders(ctx, mq.ElectPreferred, tp), mq.ErrPreferredLeaderNotAvailable)
			require.NoError(t, client.ElectLeaders(ctx, mq.ElectUnclean))
			require.Equal(t, int32(-1), c.Leader("t", 0), "no partition is none")
			require.NoError(t, client.ElectLeaders(ctx, mq.ElectUnclean, tp))
			require.NoError(t, send(client))
			require.NoError(t, client.ElectLeaders(ctx, mq.ElectUnclean, tp), "it has a leader")
			require.ErrorIs(t, client.ElectLeaders(ctx, mq.ElectUnclean, mq.TopicPartition{Topic: "t", Partition: 7}), mq.ErrUnknownTopicOrPartition)
		})
	})
}
