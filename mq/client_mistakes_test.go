package mq

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// withDefaultLog runs fn with a client that has no Logger, and with what it would write to slog.Default. The cluster
// has the topic "t" of three partitions.
func withDefaultLog(t *testing.T, fn func(ctx context.Context, t *testing.T, client *Client, log *testlog.Buffer)) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1})
		client, err := c.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		require.True(t, client.alerts.usesDefaultLogger)
		var log testlog.Buffer
		client.alerts.Logger = slog.New(slog.NewTextHandler(&log, nil))
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 3}))
		fn(ctx, t, client, &log)
	})
}

func TestDurationsWithoutAUnitAreLoggedOnce(t *testing.T) {
	withDefaultLog(t, func(ctx context.Context, t *testing.T, client *Client, log *testlog.Buffer) {
		_, err := client.NewProducer(ProducerConfig{Linger: 100 * time.Microsecond, DeliveryTimeout: time.Second})
		require.NoError(t, err)
		require.Empty(t, log.String())

		for range 2 {
			q, err := client.NewQueue(QueueConfig{Name: "q", Topic: "t", HandlerTimeout: 30})
			require.NoError(t, err)
			require.NoError(t, q.Send(ctx, &Message{TTL: 60}))
			c, err := client.NewConsumer(ConsumerConfig{Topics: []string{"t"}, SessionTimeout: 30})
			require.NoError(t, err)
			require.NoError(t, c.Close())
			_, err = client.NewProducer(ProducerConfig{DeliveryTimeout: 120_000})
			require.NoError(t, err)
		}
		for _, want := range []string{
			"QueueConfig.HandlerTimeout is 30ns", "ConsumerConfig.SessionTimeout is 30ns", "Message.TTL is 60ns", "ProducerConfig.DeliveryTimeout",
		} {
			require.Equal(t, 1, log.Count(want), want)
		}
		require.Equal(t, 4, log.Count("level=WARN"), log.String())
	})
}

func TestIgnoredPartitionIsLoggedOnce(t *testing.T) {
	withDefaultLog(t, func(ctx context.Context, t *testing.T, client *Client, log *testlog.Buffer) {
		manual, err := client.NewProducer(ProducerConfig{Partitioner: ManualPartitioner})
		require.NoError(t, err)
		byKey, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		reused := &Record{Topic: "t", Partition: 2}
		require.NoError(t, manual.SendSync(ctx, reused))
		require.NoError(t, byKey.SendSync(ctx, reused, &Record{Topic: "t"}))
		require.Empty(t, log.String())

		require.NoError(t, byKey.SendSync(ctx, &Record{Topic: "t", Partition: 1}, &Record{Topic: "t", Partition: 2}))
		require.Equal(t, 1, log.Count("ManualPartitioner"))
	})
}

func TestConsumerOfAMissingTopicSaysSoOnce(t *testing.T) {
	withDefaultLog(t, func(_ context.Context, t *testing.T, client *Client, log *testlog.Buffer) {
		for _, cfg := range []ConsumerConfig{
			{Topics: []string{"t", "typo"}},
			{Topics: []string{"typo"}, Group: "g"},
			{Topics: []string{"typo"}, Group: "classic", GroupProtocol: GroupProtocolClassic},
			{Partitions: map[TopicPartition]int64{{"t", 0}: 0, {"typo", 0}: 0, {"typo", 1}: 0}},
			{Partitions: map[TopicPartition]int64{{"t", 3}: 0}},
		} {
			c, err := client.NewConsumer(cfg)
			require.NoError(t, err)
			testwait.Sleep(5 * time.Second)
			require.NoError(t, c.Close())
			require.Equal(t, 1, log.Count("the cluster does not know"), "%+v: %s", cfg, log.String())
			log.Take()
		}
	})
}

func TestNilRecordIsAnError(t *testing.T) {
	withDefaultLog(t, func(ctx context.Context, t *testing.T, client *Client, _ *testlog.Buffer) {
		p, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		transactional, err := client.NewProducer(ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		c, err := client.NewConsumer(ConsumerConfig{Topics: []string{"t"}})
		require.NoError(t, err)
		q, err := client.NewQueue(QueueConfig{Name: "q", Topic: "t"})
		require.NoError(t, err)
		_, requestErr := client.Request(ctx, "t", nil)

		for i, err := range []error{
			p.Send(ctx, nil, nil), p.SendSync(ctx, nil), p.SendSync(ctx, &Record{Topic: "t"}, nil), client.SendSequenced(ctx, nil, 1, 0),
			transactional.Transact(ctx, func(tx *Transaction) error { return tx.Send(nil) }), c.Rewind(nil), q.Send(ctx, nil), requestErr,
		} {
			require.ErrorContains(t, err, "is nil", "call %d", i)
		}
		ends, err := client.ListOffsets(ctx, "t", OffsetLatest)
		require.NoError(t, err)
		require.Zero(t, ends[0].Offset+ends[1].Offset+ends[2].Offset, "a call with a nil record sends none")
	})
}

func TestGroupNamedLikeAQueue(t *testing.T) {
	withDefaultLog(t, func(ctx context.Context, t *testing.T, client *Client, _ *testlog.Buffer) {
		q, err := client.NewQueue(QueueConfig{Name: "work", Topic: "t"})
		require.NoError(t, err)
		require.NoError(t, q.Send(ctx, &Message{}))
		for m, err := range q.Messages(ctx) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(ctx, nil))
			break
		}

		for _, protocol := range []GroupProtocol{GroupProtocolAuto, GroupProtocolClassic, GroupProtocolConsumer} {
			c, err := client.NewConsumer(ConsumerConfig{Group: "work", Topics: []string{"t"}, GroupProtocol: protocol})
			require.NoError(t, err)
			err = c.Handle(ctx, HandleConfig{}, func(context.Context, *Record) error { return nil })
			require.ErrorIs(t, err, ErrInconsistentGroupProtocol)
			require.ErrorContains(t, err, "belongs to a queue")
			require.NoError(t, c.Close())
		}
	})
}

func TestDeletedOffsetsStayDeleted(t *testing.T) {
	cfg := ClusterConfig{Brokers: 1, Servers: 1, Broker: Config{OffsetsRetention: time.Minute}}
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		client, err := startTestCluster(ctx, t, cfg).Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 1}))
		c, err := client.NewConsumer(ConsumerConfig{
			Group: "g", Partitions: map[TopicPartition]int64{{"t", 0}: OffsetCommitted}, AutoCommitInterval: time.Second,
		})
		require.NoError(t, err)
		testwait.Sleep(20 * time.Second)

		require.NoError(t, client.DeleteGroups(ctx, "g"))
		testwait.Sleep(70 * time.Second)
		require.NoError(t, c.Close())
		offsets, err := client.CommittedOffsets(ctx, "g")
		require.NoError(t, err)
		require.Empty(t, offsets)
	})
}
