//go:build integration

package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker is started by itself, on an ensemble that somebody else runs.
func TestBroker(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer ens.Close()
		cfg := mq.Config{BrokerID: 7, Network: ens.Network(), Zookeeper: ens.ClientConfig(), Listeners: []mq.Listener{{Address: "a:1"}, {Name: "B", Address: "b:2"}}}
		b, err := mq.StartBroker(ctx, cfg)
		require.NoError(t, err)
		require.Equal(t, int32(7), b.ID())
		require.Equal(t, "a:1", b.Addr())
		require.Equal(t, []string{"a:1", "b:2"}, b.Addrs())
		require.NoError(t, b.Err())
		client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: b.Addrs()[:1], Network: ens.Network()})
		require.NoError(t, err)
		info, err := client.Cluster(ctx)
		require.NoError(t, err)
		require.Equal(t, b.ClusterID(), info.ID)
		require.NoError(t, client.Close())
		_, err = b.Replicas("t")
		require.EqualError(t, err, "mq: read replica t: broker 7 has no replica of it")
		require.NoError(t, b.Shutdown(ctx))
		<-b.Done()
		require.ErrorIs(t, b.Err(), mq.ErrClosed)
		_, err = b.Replicas("t")
		require.Equal(t, mq.ErrClosed, err)
		require.NoError(t, b.Close())
		_, err = mq.StartBroker(ctx, mq.Config{})
		require.ErrorContains(t, err, "Zookeeper.Servers is empty")
		require.ErrorContains(t, mq.Config{}.Validate(), "Zookeeper.Servers is empty")
	})
}

func TestCluster(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
		require.Equal(t, []int32{1, 2, 3}, c.IDs())
		require.Equal(t, []int32{1, 2, 3}, c.InSync("t", 0))
		require.NotNil(t, c.Ensemble())
		b := c.Broker(1)
		require.Same(t, b, c.Broker(1))
		producer, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte("v")}))
		require.NoError(t, producer.Close())
		all, err := b.Replicas("t") // every replica in sync has the record, and thereby knows its leader
		require.NoError(t, err)
		require.Equal(t, c.Leader("t", 0), all[0].Leader)
		require.Equal(t, int64(1), all[0].LogEnd)
		require.NoError(t, c.Stop(ctx, 1))
		require.Nil(t, c.Broker(1))
		require.ErrorIs(t, b.Err(), mq.ErrClosed)
		require.NoError(t, c.Restart(ctx, 1))
		require.NotSame(t, b, c.Broker(1))
		require.NoError(t, c.Kill(2))
		require.Nil(t, c.Broker(2))
		require.Equal(t, []string{"mq-1:9092", "mq-3:9092"}, c.Addrs())
		require.NoError(t, c.Settle(ctx))
		require.Contains(t, c.IDs(), c.Controller())
		require.NoError(t, c.Shutdown(ctx))
	})
}
