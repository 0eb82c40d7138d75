package mq

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestBacklogBesideSilence reads a backlog from a broker whose other partition is empty: no fetch waits for that one meanwhile.
func TestBacklogBesideSilence(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *Cluster, client *Client) {
		const n = 50
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 2}))
		p, err := client.NewProducer(ProducerConfig{Partitioner: ManualPartitioner})
		require.NoError(t, err)
		for range n {
			require.NoError(t, p.SendSync(ctx, &Record{Topic: "t"}))
		}
		c, err := client.NewConsumer(ConsumerConfig{Topics: []string{"t"}, PartitionBytesMax: 1})
		require.NoError(t, err)
		take(t, c, 1)
		begin := time.Now()
		for range n - 1 {
			synctest.Wait()
			take(t, c, 1)
		}
		require.Zero(t, time.Since(begin), "by the bubble's clock")
	})
}

// TestSendStampsEachRecord sends into one batch while milliseconds pass.
func TestSendStampsEachRecord(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *Cluster, client *Client) {
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t"}))
		p, err := client.NewProducer(ProducerConfig{Linger: time.Second})
		require.NoError(t, err)
		for range 30 {
			<-time.After(300 * time.Microsecond)
			r := &Record{Topic: "t"}
			require.NoError(t, p.Send(ctx, r, nil))
			require.Equal(t, time.UnixMilli(time.Now().UnixMilli()), r.Timestamp)
		}
	})
}
