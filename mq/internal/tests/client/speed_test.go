//go:build integration

package client_test

import (
	"bytes"
	"context"
	"math/rand/v2"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// TestBacklogBesideSilence reads a backlog from a broker whose other partition is empty: no fetch waits for that one
// meanwhile.
func TestBacklogBesideSilence(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		const n = 50
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 2}))
		p, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(t, err)
		for range n {
			require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t"}))
		}
		c, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}, PartitionBytesMax: 1})
		require.NoError(t, err)
		harness.Take(t, c, 1)
		begin := time.Now()
		for range n - 1 {
			synctest.Wait()
			harness.Take(t, c, 1)
		}
		require.Zero(t, time.Since(begin), "by the bubble's clock")
	})
}

// TestSendStampsEachRecord sends into one batch while milliseconds pass.
func TestSendStampsEachRecord(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
		p, err := client.NewProducer(mq.ProducerConfig{Linger: time.Second})
		require.NoError(t, err)
		var sent []time.Time
		for range 30 {
			testwait.Sleep(300 * time.Microsecond)
			require.NoError(t, p.Send(ctx, &mq.Record{Topic: "t"}, nil))
			sent = append(sent, time.UnixMilli(time.Now().UnixMilli()))
		}

		for r, err := range harness.Must(client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}})).Records(ctx) {
			require.NoError(t, err)
			require.Equal(t, sent[r.Offset], r.Timestamp)
			if r.Offset == 29 {
				break
			}
		}
	})
}

// TestLongBatchesFromFiles reads short and long batches over TCP from a disk: on Linux the kernel sends the long ones.
func TestLongBatchesFromFiles(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{
		Brokers: 1, Servers: 1, DataDir: t.TempDir(), Broker: mq.Config{LogSegmentBytes: 2 << 20, ZookeeperSessionTimeout: 30 * time.Second},
		Network: &struct {
			net.Dialer
			net.ListenConfig
		}{},
	})
	client, err := cluster.Connect(ctx)
	require.NoError(t, err)
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 3}))
	p, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	random, values := rand.NewChaCha8([32]byte{}), make([][]byte, 36)
	for i := range values {
		values[i] = make([]byte, []int{900_000, 10, 200_000, 70_000}[i%4]+i)
		_, _ = random.Read(values[i])
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Partition: int32(i % 3), Value: values[i]}))
	}
	for _, cfg := range []mq.ConsumerConfig{
		{PartitionBytesMax: 8 << 20},
		{FetchBytesMax: 300_000},                                      // a batch that was read does not fit
		{FetchBytesMin: 15 << 20, FetchWaitMax: 5 * time.Millisecond}, // answers are built again
		{Isolation: mq.ReadCommitted},
	} {
		cfg.Topics = []string{"t"}
		c, err := client.NewConsumer(cfg)
		require.NoError(t, err)
		left := len(values)
		for r, err := range c.Records(ctx) {
			require.NoError(t, err)
			require.True(t, bytes.Equal(values[r.Offset*3+int64(r.Partition)], r.Value))
			left--
			if left == 0 {
				break
			}
		}
		require.Zero(t, left)
		require.NoError(t, c.Close())
	}
}
