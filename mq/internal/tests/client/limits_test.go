//go:build integration

package client_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// Each limit refuses with an error that names it, and before the caller's context has ended.
func TestLimitsAreNamed(t *testing.T) {
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{ClusterPartitionsMax: 20, MaxConnections: 8}}
	harness.WithClient(t, cfg, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		create := func(topics, partitions int) error {
			return client.CreateTopics(ctx, manyTopics(topics, partitions)...)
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
		require.NoError(t, client.CommitOffsets(ctx, "g", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t0", Partition: 0}: {}}), "a full cluster still gets its internal topics")

		require.ErrorContains(t, client.AlterTopicConfigs(ctx, "t0", mq.ConfigChange{Name: "max.message.bytes", Value: "200000000"}), "socket.request.max.bytes")
		require.ErrorContains(t, client.AlterBrokerConfigs(ctx, 1, mq.ConfigChange{Name: "message.max.bytes", Value: "200000000"}), "socket.request.max.bytes")

		require.ErrorContains(t, client.CommitOffsets(ctx, "g", largeCommit()), "4 MiB at most")

		for n := 0; err == nil && n <= cfg.Broker.MaxConnections; n++ {
			_, err = c.Connect(ctx) // ends with the cluster
		}
		require.ErrorContains(t, err, "max.connections")
		require.NoError(t, ctx.Err())
	})
}

// BenchmarkRefusal is the time until a caller learns that it is beyond a limit.
func BenchmarkRefusal(b *testing.B) {
	ctx := b.Context()
	c, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{ClusterPartitionsMax: 20, MaxConnections: 8}})
	require.NoError(b, err)
	defer c.Close()
	client, err := c.Connect(ctx)
	require.NoError(b, err)
	require.NoError(b, client.CreateTopic(ctx, mq.TopicSpec{Name: "there"}))
	require.NoError(b, client.CommitOffsets(ctx, "g", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "there", Partition: 0}: {}}))
	refuse := func(limit string, call func() error) {
		b.Run(limit, func(b *testing.B) {
			for b.Loop() {
				require.ErrorContains(b, call(), limit)
			}
		})
	}
	refuse("10000 topics", func() error { return client.CreateTopics(ctx, manyTopics(10_001, 1)...) })
	refuse("100000 partitions", func() error { return client.CreateTopics(ctx, manyTopics(100, 20_000)...) })
	refuse("1 to 20000", func() error { return client.CreateTopics(ctx, manyTopics(1, 20_001)...) })
	refuse("max.partitions", func() error { return client.CreateTopics(ctx, manyTopics(1, 20_000)...) })
	refuse("socket.request.max.bytes", func() error {
		return client.AlterTopicConfigs(ctx, "there", mq.ConfigChange{Name: "max.message.bytes", Value: "200000000"})
	})
	large := largeCommit()
	refuse("4 MiB", func() error { return client.CommitOffsets(ctx, "g", large) })
	for err == nil {
		_, err = c.Connect(ctx)
	}
	refuse("max.connections", func() error { _, err := c.Connect(ctx); return err })
}

func manyTopics(topics, partitions int) []mq.TopicSpec {
	specs := make([]mq.TopicSpec, topics)
	for i := range specs {
		specs[i] = mq.TopicSpec{Name: fmt.Sprint("t", i), Partitions: partitions}
	}
	return specs
}

func largeCommit() map[mq.TopicPartition]mq.CommittedOffset {
	large := map[mq.TopicPartition]mq.CommittedOffset{}
	for i := range int32(1100) {
		large[mq.TopicPartition{Topic: "t0", Partition: i}] = mq.CommittedOffset{Metadata: strings.Repeat("m", 4000)}
	}
	return large
}

func TestRefusalsWithoutAMessageStateTheirLimit(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "t"}))
		err := t.Client.CommitOffsets(t.Ctx, "g", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t"}: {Metadata: strings.Repeat("m", 4097)}})
		require.ErrorIs(t, err, mq.ErrOffsetMetadataTooLarge)
		require.ErrorContains(t, err, "offset.metadata.max.bytes, by default 4096")

		p := harness.Must(t.Client.NewProducer(mq.ProducerConfig{TransactionalID: "x", TransactionTimeout: 15*time.Minute + time.Millisecond}))
		err = p.Transact(t.Ctx, func(*mq.Transaction) error { return nil })
		require.ErrorIs(t, err, mq.ErrInvalidTransactionTimeout)
		require.ErrorContains(t, err, "transaction.max.timeout.ms, by default 15 minutes")
	})
}
