package mq

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each limit refuses with an error that names it, and before the caller's context has ended.
func TestLimitsAreNamed(t *testing.T) {
	cfg := ClusterConfig{Brokers: 1, Servers: 1, Broker: Config{ClusterPartitionsMax: 20, MaxConnections: 8}}
	withClient(t, cfg, func(ctx context.Context, t *testing.T, c *Cluster, client *Client) {
		create := func(topics, partitions int) error {
			specs := make([]TopicSpec, topics)
			for i := range specs {
				specs[i] = TopicSpec{Name: fmt.Sprint("t", i), Partitions: partitions}
			}
			return client.CreateTopics(ctx, specs...)
		}
		require.ErrorContains(t, create(10_001, 1), "10000 topics at most")
		require.ErrorContains(t, create(100, 20_000), "100000 partitions at most")
		require.ErrorContains(t, create(1, 20_001), "1 to 20000")
		require.ErrorContains(t, create(30, 2), "max.partitions")
		topics, err := client.Topics(ctx)
		require.NoError(t, err)
		require.Len(t, topics, 10, "topics that are created side by side count against each other")
		require.ErrorContains(t, client.CreatePartitions(ctx, "t0", 3), "max.partitions")
		require.NoError(t, client.DeleteTopics(ctx, "t1"))
		require.NoError(t, client.CreatePartitions(ctx, "t0", 4))
		require.NoError(t, client.CommitOffsets(ctx, "g", map[TopicPartition]CommittedOffset{{"t0", 0}: {}}), "a full cluster still gets its internal topics")

		require.ErrorContains(t, client.AlterTopicConfigs(ctx, "t0", ConfigChange{Name: "max.message.bytes", Value: "200000000"}), "socket.request.max.bytes")
		require.ErrorContains(t, client.AlterBrokerConfigs(ctx, 1, ConfigChange{Name: "message.max.bytes", Value: "200000000"}), "socket.request.max.bytes")

		large := map[TopicPartition]CommittedOffset{}
		for i := range int32(1100) {
			large[TopicPartition{"t0", i}] = CommittedOffset{Metadata: strings.Repeat("m", 4000)}
		}
		require.ErrorContains(t, client.CommitOffsets(ctx, "g", large), "4 MiB at most")

		for n := 0; err == nil && n <= cfg.Broker.MaxConnections; n++ {
			_, err = c.Connect(ctx) // ends with the cluster
		}
		require.ErrorContains(t, err, "max.connections")
		require.NoError(t, ctx.Err())
	})
}
