//go:build integration

package server_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// ownConfigs are the configurations that a topic sets itself.
func ownConfigs(ctx context.Context, t *testing.T, client *mq.Client, topic string) map[string]string {
	t.Helper()
	all, err := client.DescribeTopicConfigs(ctx, topic)
	require.NoError(t, err)
	out := map[string]string{}
	for _, c := range all {
		if !c.Default {
			out[c.Name] = c.Value
		}
	}
	return out
}

// What a group has committed stays, whatever clients ask to be done to the topic that holds it.
func TestCommittedOffsetsAreGuarded(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{OffsetsTopicNumPartitions: 1}}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
		committed := map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t"}: {Offset: 7, LeaderEpoch: -1}}
		require.NoError(t, client.CommitOffsets(ctx, "g", committed))
		const topic = topicname.Offsets

		for _, offset := range []int64{-1, 0, 1} {
			_, err := client.DeleteRecords(ctx, topic, map[int32]int64{0: offset})
			require.ErrorIs(t, err, mq.ErrInvalidTopicException)
			require.ErrorContains(t, err, topic)
		}
		require.ErrorIs(t, client.DeleteTopics(ctx, topic), mq.ErrInvalidRequest)
		require.ErrorIs(t, client.CreatePartitions(ctx, topic, 9), mq.ErrInvalidRequest)
		for _, policy := range []string{"delete", "compact,delete", "delete, compact"} {
			err := client.AlterTopicConfigs(ctx, topic, mq.ConfigChange{Name: "cleanup.policy", Value: policy})
			require.ErrorIs(t, err, mq.ErrInvalidConfig)
			require.ErrorContains(t, err, policy)
		}
		// What does not harm them may be changed; the policy stays, also where a change leaves it out.
		require.NoError(t, client.AlterTopicConfigs(ctx, topic, mq.ConfigChange{Name: "min.insync.replicas", Value: "1"}, mq.ConfigChange{Name: "cleanup.policy", Delete: true}))
		require.Equal(t, map[string]string{"cleanup.policy": "compact", "segment.bytes": "4194304", "min.insync.replicas": "1"}, ownConfigs(ctx, t, client, topic))

		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		got, err := client.CommittedOffsets(ctx, "g")
		require.NoError(t, err)
		require.Equal(t, committed, got)
	})
}

// A client that creates an internal topic creates the one that the cluster needs.
func TestInternalTopicsAreCompacted(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		spec := mq.TopicSpec{Name: "__transaction_state", Configs: map[string]string{"cleanup.policy": "delete"}}
		require.ErrorIs(t, client.CreateTopic(ctx, spec), mq.ErrInvalidConfig)
		spec.Configs = nil
		require.NoError(t, client.CreateTopic(ctx, spec))
		require.Equal(t, "compact", ownConfigs(ctx, t, client, spec.Name)["cleanup.policy"])
	})
}

// KIP-107: records go on request where the topic's policy lets records go.
func TestDeleteRecordsObeysThePolicy(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Configs: map[string]string{"cleanup.policy": "compact"}}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Key: []byte("k"), Value: []byte("v")}))
		require.NoError(t, p.Close())
		_, err = client.DeleteRecords(ctx, "t", map[int32]int64{0: -1})
		require.ErrorIs(t, err, mq.ErrPolicyViolation)
		require.NoError(t, client.AlterTopicConfigs(ctx, "t", mq.ConfigChange{Name: "cleanup.policy", Value: "compact,delete"}))
		earliest, err := client.DeleteRecords(ctx, "t", map[int32]int64{0: -1})
		require.NoError(t, err)
		require.Equal(t, map[int32]int64{0: 1}, earliest)
		require.NoError(t, client.AlterTopicConfigs(ctx, "t", mq.ConfigChange{Name: "cleanup.policy", Value: ""}))
		_, err = client.DeleteRecords(ctx, "t", map[int32]int64{0: 1})
		require.NoError(t, err, "nothing else would delete them")

		_, err = client.DeleteRecords(ctx, "t", map[int32]int64{0: 2})
		require.ErrorIs(t, err, mq.ErrOffsetOutOfRange)
		_, err = client.DeleteRecords(ctx, "t", map[int32]int64{0: -2})
		require.ErrorIs(t, err, mq.ErrOffsetOutOfRange)
		_, err = client.DeleteRecords(ctx, "t", map[int32]int64{0: 1, 99: 0})
		require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
		require.ErrorContains(t, err, "99")
	})
}
