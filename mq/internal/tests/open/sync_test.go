//go:build integration

package open_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

var (
	errFailed = errors.New("the handler has failed")
	orders0   = mq.TopicPartition{Topic: "orders"}
)

func (t *idleTest) within(limit time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(t.ctx, limit)
	defer cancel()
	return call(ctx)
}

func (t *idleTest) requireSyncedAfter(c *mq.Consumer, handled int) {
	t.Helper()
	require.NoError(t, t.within(time.Minute, c.Sync))
	require.EqualValues(t, handled, t.handled.Load())
}

// subscribe returns a consumer on which Handle is about to run.
func (t *idleTest) subscribe(cfg mq.ConsumerConfig) *mq.Consumer {
	c := harness.Must(t.client.NewConsumer(cfg))
	go c.Handle(t.ctx, mq.HandleConfig{}, t.event)
	return c
}

// transact writes a record to orders in a transaction, which commits if end returns nil.
func (t *idleTest) transact(p *mq.Producer, end func() error) error {
	return p.Transact(t.ctx, func(tx *mq.Transaction) error {
		return errors.Join(tx.Send(&mq.Record{Topic: "orders", Key: []byte("k")}), p.Flush(t.ctx), end())
	})
}

func commit() error { return nil }

func abort() error { return errFailed }

func TestSyncFixesTheStart(t *testing.T) {
	topics := []string{"orders"}
	slowly := func(context.Context, *mq.Consumer, []mq.TopicPartition) { testwait.Sleep(5 * time.Second) }
	for name, cfg := range map[string]mq.ConsumerConfig{
		"no group":   {Topics: topics},
		"group":      {Topics: topics, Group: "g"},
		"classic":    {Topics: topics, Group: "g", OnAssigned: slowly},
		"partitions": {Partitions: map[mq.TopicPartition]int64{orders0: mq.OffsetLatest}},
	} {
		cfg.AutoOffsetReset = mq.ResetLatest
		t.Run(name, func(t *testing.T) {
			inMemory(t, "mem:", func(t *idleTest) {
				early := t.subscribe(cfg)
				t.requireSyncedAfter(early, 0)
				t.topic("orders", 1)
				t.produce("orders", 3)
				t.requireSyncedAfter(early, 3)
				require.NoError(t, early.Close())

				if cfg.Group != "" {
					cfg.Group = "another"
				}
				late := harness.Must(t.client.NewConsumer(cfg))
				t.requireSyncedAfter(late, 3) // without a loop
				t.produce("orders", 2)
				go late.Handle(t.ctx, mq.HandleConfig{}, t.event)
				t.requireSyncedAfter(late, 5)
			})
		})
	}
}

func TestSyncAwaitsTheResetOfAnOffsetOutOfRange(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 1)
		t.produce("orders", 3)
		c.Inject(kmsg.Fetch, mqtest.Fault{Topic: "orders", Delay: time.Second})
		t.requireSyncedAfter(t.subscribe(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{orders0: 100}}), 3)
	})
}

func TestSyncIgnoresLaterRecords(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.produce("orders", 3)
		c := t.consumer("", "orders")
		time.AfterFunc(time.Second, func() {
			t.produce("orders", 3)
			_ = c.Seek(orders0, 0) // so that all six come in one fetch
			for r := range c.Records(t.ctx) {
				if r == nil || r.Offset == 3 {
					<-t.ctx.Done()
					return
				}
				_ = t.work(t.ctx)
			}
		})
		t.requireSyncedAfter(c, 3)
	})
}

func TestSyncAndTransactions(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		cfg := mq.ConsumerConfig{Topics: []string{"orders"}, Isolation: mq.ReadCommitted}
		handling := t.subscribe(cfg)
		polled := harness.Must(t.client.NewConsumer(cfg))
		p := harness.TxnProducer(t.T, t.client)
		require.NoError(t, t.transact(p, func() error {
			require.ErrorContains(t, t.within(5*time.Second, handling.Sync), "orders/0 is at offset 0 of 1, perhaps behind an open transaction")
			return nil
		}))
		t.requireSyncedAfter(handling, 1)

		for range 5 {
			require.ErrorIs(t, t.transact(p, abort), errFailed)
			t.requireSyncedAfter(handling, 1)
		}
		require.ErrorContains(t, polled.Sync(t.ctx), "no loop reads the consumer")
		harness.Take(t, polled, 1)
		require.NoError(t, polled.Sync(t.ctx), "only markers and aborted records are left")
		require.NoError(t, t.transact(p, commit))
		require.ErrorContains(t, polled.Sync(t.ctx), "no loop reads the consumer")
		harness.Take(t, polled, 1)
	})
}

func TestSyncOnALogWhoseEndIsCompactedAway(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		configs := map[string]string{"cleanup.policy": "compact", "segment.ms": "1000", "delete.retention.ms": "1000", "max.compaction.lag.ms": "1000"}
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "orders", Partitions: 1, Configs: configs}))
		t.produce("orders", 2)
		p := harness.Must(t.client.NewProducer(mq.ProducerConfig{DisableIdempotence: true}))
		require.NoError(t, p.SendSync(t.ctx, &mq.Record{Topic: "orders", Key: []byte("1")}))
		testwait.Sleep(10 * time.Minute)

		t.requireSyncedAfter(t.subscribe(mq.ConsumerConfig{Topics: []string{"orders"}}), 1)
		t.requireSyncedAfter(harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{orders0: 1}})), 1)
	})
}

func TestSyncFollowsTopicsThatAnotherClientChanges(t *testing.T) {
	for _, cfg := range []mq.ConsumerConfig{{}, {Group: "g"}, {Group: "g", GroupProtocol: mq.GroupProtocolClassic}} {
		onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
			other := &idleTest{T: t.T, ctx: t.ctx, client: c.Connect()}
			cfg.Topics = []string{"orders", "missing"}
			consumer := t.subscribe(cfg)
			t.requireSyncedAfter(consumer, 0)
			other.topic("orders", 1)
			other.produce("orders", 10)
			t.requireSyncedAfter(consumer, 10)

			require.NoError(t, other.client.CreatePartitions(t.ctx, "orders", 3))
			other.produce("orders", 10)
			t.requireSyncedAfter(consumer, 20)

			require.NoError(t, other.client.DeleteTopics(t.ctx, "orders"))
			other.topic("orders", 2)
			other.produce("orders", 2)
			t.requireSyncedAfter(consumer, 22)

			other.produce("orders", 50)
			time.AfterFunc(100*time.Millisecond, func() { _ = other.client.DeleteTopics(t.ctx, "orders") })
			require.NoError(t, t.within(time.Minute, consumer.Sync))
		})
	}
}

func TestSyncLeavesOtherMembersPartitions(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
			t.topic("orders", 2)
			cfg := mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}, GroupProtocol: protocol}
			t.requireSyncedAfter(harness.Must(c.Connect().NewConsumer(cfg)), 0) // which nothing reads
			c.ProduceRecords(&mq.Record{Topic: "orders"}, &mq.Record{Topic: "orders", Partition: 1})
			t.requireSyncedAfter(t.subscribe(cfg), 1)
		})
	}
}

func TestSyncErrors(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.produce("orders", 3)
		model := t.subscribe(mq.ConsumerConfig{Topics: []string{"orders"}})
		own := t.consumer("", "orders")
		for range own.Records(t.ctx) {
			require.ErrorContains(t, own.Sync(t.ctx), "own handler")
			t.requireSyncedAfter(model, 3)
			break
		}

		go own.Handle(t.ctx, mq.HandleConfig{DeliveriesMax: -1}, func(ctx context.Context, _ *mq.Record) error { return own.Sync(ctx) })
		err := t.within(10*time.Second, own.Sync)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, `(orders/0 is at offset 1 of 3, where a record has failed, after the failure "mq: sync`)
		time.AfterFunc(time.Second, func() { _ = own.Close() })
		require.ErrorIs(t, own.Sync(t.ctx), mq.ErrClosed)

		lost := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}, AutoOffsetReset: mq.ResetNone}))
		require.ErrorIs(t, lost.Sync(t.ctx), mq.ErrNoOffset)
	})
}
