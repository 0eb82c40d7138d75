package mq

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// A broker's own configuration goes to that broker; cluster-wide defaults go to any broker.
func TestAlterBrokerConfigs(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 2, Servers: 1}, func(ctx context.Context, t *testing.T, _ *Cluster, client *Client) {
		connections := func(broker int32) ConfigEntry {
			all, err := client.DescribeBrokerConfigs(ctx, broker)
			require.NoError(t, err)
			i := slices.IndexFunc(all, func(e ConfigEntry) bool { return e.Name == "max.connections" })
			if i < 0 {
				return ConfigEntry{}
			}
			return all[i]
		}
		require.Equal(t, ConfigEntry{Name: "max.connections", Value: "10000", Default: true, Source: "DEFAULT"}, connections(2))
		for _, id := range []int32{1, 2} {
			require.NoError(t, client.AlterBrokerConfigs(ctx, id, ConfigChange{Name: "max.connections", Value: "10" + string('0'+rune(id))}))
		}
		require.Equal(t, ConfigEntry{Name: "max.connections", Value: "101", Source: "DYNAMIC_BROKER"}, connections(1))
		require.Equal(t, ConfigEntry{Name: "max.connections", Value: "102", Source: "DYNAMIC_BROKER"}, connections(2))
		require.Empty(t, connections(AllBrokers))
		require.NoError(t, client.AlterBrokerConfigs(ctx, AllBrokers, ConfigChange{Name: "max.connections", Value: "100"}))
		require.NoError(t, client.AlterBrokerConfigs(ctx, 1, ConfigChange{Name: "max.connections", Delete: true}))
		require.Equal(t, ConfigEntry{Name: "max.connections", Value: "100", Source: "DYNAMIC_DEFAULT_BROKER"}, connections(1))

		for _, broker := range []int32{2, AllBrokers} {
			err := client.AlterBrokerConfigs(ctx, broker, ConfigChange{Name: "log.retention.ms", Value: "1000"}, ConfigChange{Name: "log.dirs", Value: "/x"})
			require.ErrorIs(t, err, ErrInvalidRequest)
			require.ErrorContains(t, err, "log.dirs")
			require.ErrorContains(t, err, resourceName(4, map[int32]string{2: "2"}[broker]))
		}
	})
}

// Dynamic broker limits apply only to what clients send: groups keep working, and keep their committed offsets.
func TestBrokerConfigsSpareGroups(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, c *Cluster, client *Client) {
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 20}))
		committed := map[TopicPartition]CommittedOffset{}
		for p := range int32(20) {
			committed[TopicPartition{"t", p}] = CommittedOffset{Offset: int64(p), LeaderEpoch: -1, Metadata: "note"}
		}
		require.NoError(t, client.CommitOffsets(ctx, "before", committed))
		require.NoError(t, client.AlterBrokerConfigs(ctx, AllBrokers,
			ConfigChange{Name: "message.max.bytes", Value: "100"}, ConfigChange{Name: "log.message.timestamp.difference.max.ms", Value: "1"},
			ConfigChange{Name: "log.cleanup.policy", Value: "delete"}, ConfigChange{Name: "log.retention.ms", Value: "1"}, ConfigChange{Name: "log.retention.bytes", Value: "1"}))
		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1)) // now the limits certainly apply
		require.NoError(t, client.CommitOffsets(ctx, "after", committed))
		for _, group := range []string{"before", "after"} {
			got, err := client.CommittedOffsets(ctx, group)
			require.NoError(t, err)
			require.Equal(t, committed, got)
		}
	})
}
