package mq

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// R9: a partition whose last in-sync replica may have lost records waits for an operator, and tells producers so.
func TestElectLeaders(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		cfg := ClusterConfig{Brokers: 1, Servers: 1, DataDir: t.TempDir()}
		run := func(fn func(c *Cluster, client *Client)) {
			c, err := StartCluster(ctx, cfg)
			require.NoError(t, err)
			defer c.Close()
			client, err := c.Connect(ctx)
			require.NoError(t, err)
			defer client.Close()
			fn(c, client)
		}
		send := func(client *Client) error {
			p, err := client.NewProducer(ProducerConfig{DeliveryTimeout: time.Second})
			require.NoError(t, err)
			defer p.Close()
			return p.SendSync(ctx, &Record{Topic: "t"})
		}
		run(func(_ *Cluster, client *Client) {
			require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Configs: map[string]string{"flush.messages": "1000"}}))
			require.NoError(t, send(client))
		})
		require.NoError(t, os.WriteFile(filepath.Join(cfg.DataDir, "mq-1", "boot"), []byte("another boot"), 0o600))
		run(func(c *Cluster, client *Client) {
			synctest.Wait()
			require.Equal(t, int32(-1), c.Leader("t", 0))
			err := send(client)
			require.ErrorIs(t, err, ErrDeliveryTimeout)
			require.ErrorContains(t, err, "t/0")
			require.ErrorContains(t, err, "may have lost records")
			tp := TopicPartition{Topic: "t"}
			require.ErrorIs(t, client.ElectLeaders(ctx, ElectPreferred, tp), ErrPreferredLeaderNotAvailable)
			require.NoError(t, client.ElectLeaders(ctx, ElectUnclean))
			require.Equal(t, int32(-1), c.Leader("t", 0), "no partition is none")
			require.NoError(t, client.ElectLeaders(ctx, ElectUnclean, tp))
			require.NoError(t, send(client))
			require.NoError(t, client.ElectLeaders(ctx, ElectUnclean, tp), "it has a leader")
			require.ErrorIs(t, client.ElectLeaders(ctx, ElectUnclean, TopicPartition{Topic: "t", Partition: 7}), ErrUnknownTopicOrPartition)
		})
	})
}
