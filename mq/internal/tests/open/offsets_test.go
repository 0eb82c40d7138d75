//go:build integration

package open_test

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestAGroupContinuesAtTheOffsetThatWasSet(t *testing.T) {
	type offsets = map[mq.TopicPartition]mq.CommittedOffset
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 1)
		t.topic("quiet", 1)
		t.produce("orders", 3)
		c.MoveLeader("orders", 0, c.Leader("orders", 0)%3+1)
		t.produce("orders", 7)
		harness.Must(t.client.DeleteRecords(t.ctx, "orders", map[int32]int64{0: 1}))
		requireHandles := func(n int) {
			t.handled.Store(0)
			consumer := t.subscribe(mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}, AutoOffsetReset: mq.ResetLatest})
			t.requireSyncedAfter(consumer, n)
			require.NoError(t, consumer.Close())
		}

		require.NoError(t, t.client.CommitOffsets(t.ctx, "g", offsets{orders0: {Offset: 8}}))
		requireHandles(2)

		earliest := mq.CommittedOffset{Offset: mq.OffsetEarliest}
		require.ErrorIs(t, t.client.CommitOffsets(t.ctx, "g", offsets{orders0: earliest, {Topic: "missing"}: earliest}), mq.ErrUnknownTopicOrPartition)
		requireHandles(9)

		for _, negative := range []int64{mq.OffsetLatest, mq.OffsetCommitted, -3} {
			err := t.client.CommitOffsets(t.ctx, "g", offsets{orders0: {Offset: 5}, {Topic: "quiet"}: {Offset: negative}})
			require.ErrorIs(t, err, mq.ErrOffsetOutOfRange)
			require.Regexp(t, "quiet/0.*ListOffsets", err.Error())
		}
		requireHandles(0)
	})
}

func TestOnlyASendCreatesADeletedTopic(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, _ *mqtest.Cluster) {
		p := harness.Must(t.client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true}))
		require.NoError(t, p.SendSync(t.ctx, &mq.Record{Topic: "orders"}))
		for _, idle := range []time.Duration{0, time.Second, 4990 * time.Millisecond, 10 * time.Second, 6 * time.Minute} {
			require.NoError(t, t.client.DeleteTopics(t.ctx, "orders"))
			testwait.Sleep(idle)
			_, err := t.client.DescribeTopic(t.ctx, "orders")
			require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition, "after %v", idle)
			require.NoError(t, p.SendSync(t.ctx, &mq.Record{Topic: "orders"}), "after %v", idle)
		}
	}, mq.ClusterConfig{Broker: mq.Config{AutoCreateTopicsEnable: true}})
}

// The Seek comes while the record's handler runs, or while its retry waits.
func TestSeekSkipsAFailingRecordAtOnce(t *testing.T) {
	for _, after := range []time.Duration{time.Second, time.Minute} {
		inMemory(t, "mem:", func(t *idleTest) {
			t.topic("orders", 1)
			t.produce("orders", 4)
			c := t.consumer("g", "orders")
			go c.Handle(t.ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error {
				if r.Offset > 0 {
					return t.work(ctx)
				}
				testwait.Sleep(2 * time.Second)
				return mq.RetryAfter(time.Hour, errFailed)
			})
			testwait.Sleep(after)
			require.NoError(t, c.Seek(orders0, 1))
			t.requireSyncedAfter(c, 3)
		})
	}
}

func TestNumbersThatWouldWrapAreRefused(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		err := t.client.CreateTopics(t.ctx, mq.TopicSpec{Name: "wide", Replicas: 1<<16 + 1}, mq.TopicSpec{Name: "orders", Partitions: 1})
		require.ErrorIs(t, err, mq.ErrInvalidReplicationFactor)
		t.produce("orders", 1)

		const huge = min(1<<32+2, math.MaxInt)
		if huge == math.MaxInt32 { // nothing wraps on 32 bits
			return
		}
		require.ErrorIs(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "many", Partitions: huge}), mq.ErrInvalidPartitions)
		require.ErrorIs(t, t.client.CreatePartitions(t.ctx, "orders", huge), mq.ErrInvalidPartitions)
	})
}

func TestLargeLimitsAreClamped(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		const month = 30 * 24 * time.Hour // negative as 32 bits of milliseconds
		t.client = harness.Must(t.client.Embedded().ConnectWith(t.ctx, mq.ClientConfig{RequestTimeout: math.MaxInt64}))
		defer t.client.Close()
		t.topic("orders", 1)
		t.produce("orders", 1)

		for _, cfg := range []mq.ConsumerConfig{
			{Group: "sizes", FetchBytesMax: math.MaxInt, PartitionBytesMax: math.MaxInt},
			{Group: "least", FetchBytesMin: math.MaxInt},
			{Group: "wait", FetchWaitMax: math.MaxInt64},
			{Group: "classic", RebalanceTimeout: month, GroupProtocol: mq.GroupProtocolClassic},
			{Group: "consumer", RebalanceTimeout: month, GroupProtocol: mq.GroupProtocolConsumer},
		} {
			cfg.Topics = []string{"orders"}
			consumer := harness.Must(t.client.NewConsumer(cfg))
			harness.Take(t, consumer, 1)
			require.EqualValues(t, 1, harness.Must(consumer.Position(orders0)), cfg.Group)
			require.NoError(t, consumer.Close())
		}
	})
}
