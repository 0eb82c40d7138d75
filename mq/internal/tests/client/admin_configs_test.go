//go:build integration

package client_test

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// A broker's own configuration goes to that broker; cluster-wide defaults go to any broker.
func TestAlterBrokerConfigs(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 2, Servers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		connections := func(broker int32) mq.ConfigEntry {
			all, err := client.DescribeBrokerConfigs(ctx, broker)
			require.NoError(t, err)
			i := slices.IndexFunc(all, func(e mq.ConfigEntry) bool { return e.Name == "max.connections" })
			if i < 0 {
				return mq.ConfigEntry{}
			}
			return all[i]
		}
		require.Equal(t, mq.ConfigEntry{Name: "max.connections", Value: "10000", Default: true, Source: "DEFAULT"}, connections(2))
		for _, id := range []int32{1, 2} {
			require.NoError(t, client.AlterBrokerConfigs(ctx, id, mq.ConfigChange{Name: "max.connections", Value: "10" + string('0'+rune(id))}))
		}
		require.Equal(t, mq.ConfigEntry{Name: "max.connections", Value: "101", Source: "DYNAMIC_BROKER"}, connections(1))
		require.Equal(t, mq.ConfigEntry{Name: "max.connections", Value: "102", Source: "DYNAMIC_BROKER"}, connections(2))
		require.Empty(t, connections(mq.AllBrokers))
		require.NoError(t, client.AlterBrokerConfigs(ctx, mq.AllBrokers, mq.ConfigChange{Name: "max.connections", Value: "100"}))
		require.NoError(t, client.AlterBrokerConfigs(ctx, 1, mq.ConfigChange{Name: "max.connections", Delete: true}))
		require.Equal(t, mq.ConfigEntry{Name: "max.connections", Value: "100", Source: "DYNAMIC_DEFAULT_BROKER"}, connections(1))

		for _, broker := range []int32{2, mq.AllBrokers} {
			err := client.AlterBrokerConfigs(ctx, broker, mq.ConfigChange{Name: "log.retention.ms", Value: "1000"}, mq.ConfigChange{Name: "log.dirs", Value: "/x"})
			require.ErrorIs(t, err, mq.ErrInvalidRequest)
			require.ErrorContains(t, err, "log.dirs")
			require.ErrorContains(t, err, map[int32]string{2: "broker 2", mq.AllBrokers: "all brokers"}[broker])
		}
	})
}

// Dynamic broker limits apply only to what clients send: groups keep working, and keep their committed offsets.
func TestBrokerConfigsSpareGroups(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 20}))
		committed := map[mq.TopicPartition]mq.CommittedOffset{}
		for p := range int32(20) {
			committed[mq.TopicPartition{Topic: "t", Partition: p}] = mq.CommittedOffset{Offset: int64(p), LeaderEpoch: -1, Metadata: "note"}
		}
		require.NoError(t, client.CommitOffsets(ctx, "before", committed))
		require.NoError(t, client.AlterBrokerConfigs(ctx, mq.AllBrokers,
			mq.ConfigChange{Name: "message.max.bytes", Value: "100"}, mq.ConfigChange{Name: "log.message.timestamp.difference.max.ms", Value: "1"},
			mq.ConfigChange{Name: "log.cleanup.policy", Value: "delete"}, mq.ConfigChange{Name: "log.retention.ms", Value: "1"}, mq.ConfigChange{Name: "log.retention.bytes", Value: "1"}))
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
