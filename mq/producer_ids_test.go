package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

func TestProducerOutlivesAClusterInMemory(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		var log testlog.Buffer
		start := func() (*Cluster, *Client, *Producer) {
			cluster := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, Network: network})
			client, err := Connect(ctx, ClientConfig{Seeds: cluster.Addrs(), Network: network, Logger: log.Logger()})
			require.NoError(t, err)
			t.Cleanup(func() { _ = client.Close() })
			require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 1}))
			p, err := client.NewProducer(ProducerConfig{})
			require.NoError(t, err)
			return cluster, client, p
		}
		send := func(p *Producer) int64 {
			r := &Record{Topic: "t"}
			require.NoError(t, p.SendSync(ctx, r))
			return r.Offset
		}
		idOf := func(p *Producer) int64 {
			pp := (*p.topics.Load().Get("t").partitions.Load())[0]
			pp.mu.Lock()
			defer pp.mu.Unlock()
			return pp.pid
		}
		first, old, survivor := start()
		transactional, err := old.NewProducer(ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		transact := func() error {
			return transactional.Transact(ctx, func(tx *Transaction) error { return tx.Send(&Record{Topic: "t"}) })
		}
		require.NoError(t, transact())
		send(survivor)
		oldID := idOf(survivor)
		require.NoError(t, first.Close())

		_, client, newcomer := start()
		send(newcomer)
		send(newcomer)
		require.EqualValues(t, 2, send(survivor))
		require.EqualValues(t, 3, send(survivor))
		require.NotEqual(t, oldID, idOf(survivor))
		require.Greater(t, max(idOf(newcomer)-oldID, oldID-idOf(newcomer)), int64(1000), "other clients keep their ids")
		require.Equal(t, 1, log.Count("another cluster than before"))

		if transact() != nil { // its coordinator does not know it
			require.NoError(t, transact())
		}
		ends, err := client.ListOffsets(ctx, "t", OffsetLatest)
		require.NoError(t, err)
		require.Greater(t, ends[0].Offset, int64(4))
	})
}

// A repair that cuts ZooKeeper's log, and a restore, take the record of the last block back, or lose it.
func TestProducerIDsAreNewAfterALossInZooKeeper(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, c *Cluster, client *Client) {
		znodes, err := c.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer znodes.Close()
		given := map[int64]bool{}
		takeBlock := func() {
			for range 1000 {
				id, err := client.NewProducerID(ctx)
				require.NoError(t, err)
				require.False(t, given[id], "id %d is given out twice", id)
				given[id] = true
			}
		}
		takeBlock()
		earlier, _, err := znodes.Get(ctx, zklayout.ProducerIDPath)
		require.NoError(t, err)
		takeBlock()

		_, err = znodes.Set(ctx, zklayout.ProducerIDPath, earlier, zk.AnyVersion)
		require.NoError(t, err)
		takeBlock()
		require.NoError(t, znodes.Delete(ctx, zklayout.ProducerIDPath, zk.AnyVersion))
		takeBlock()
	})
}
