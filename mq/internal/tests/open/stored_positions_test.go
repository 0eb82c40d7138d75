//go:build integration

package open_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

const ordersKey = "billing/orders/0"

// withDatabase has the values 0 to 9 in the one partition of the topic orders.
func withDatabase(t *testing.T, address string, fn func(*idleTest, *database)) {
	inMemory(t, address, func(t *idleTest) {
		t.topic("orders", 1)
		t.numbers(0, 10)
		fn(t, newDatabase())
	})
}

func (t *idleTest) follower(db *database) *mq.Consumer {
	return harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, LoadPosition: db.position}))
}

// catchUp runs a new member until it has handled all records.
func (t *idleTest) catchUp(db *database, cfg mq.HandleConfig, store func(context.Context, []*mq.Record) error) error {
	return t.catchUpWith(t.follower(db), cfg, store)
}

func (t *idleTest) catchUpWith(consumer *mq.Consumer, cfg mq.HandleConfig, store func(context.Context, []*mq.Record) error) error {
	defer consumer.Close()
	ctx, stop := context.WithCancel(t.ctx)
	result := make(chan error)
	go func() { result <- consumer.HandleBatch(ctx, cfg, store) }()
	err := consumer.Sync(t.ctx)
	stop()
	return errors.Join(err, <-result)
}

func TestStoredPositionSurvivesALostResponseAndAnOutage(t *testing.T) {
	withDatabase(t, "mem:", func(t *idleTest, db *database) {
		calls := 0
		once := mq.HandleConfig{DeliveriesMax: 1} // neither failure uses up a delivery
		consumer := t.follower(db)
		t.client.Go(func(ctx context.Context) error {
			return consumer.Handle(ctx, once, func(ctx context.Context, r *mq.Record) error {
				err := db.addOnce(ctx, []*mq.Record{r})
				calls++
				if calls == 6 {
					db.away.Store(true)
					time.AfterFunc(10*time.Minute, func() { db.away.Store(false) })
				}
				if calls == 3 || calls == 6 {
					return errors.New("the response was lost")
				}
				return err
			})
		})
		require.NoError(t, consumer.Sync(t.ctx))
		db.requireOnce(t, 10)
	})
}

// A database's error may look like one of the network, and yet the brokers are not to blame.
func TestFailedLoadBlamesTheDatabase(t *testing.T) {
	withDatabase(t, "mem:", func(t *idleTest, db *database) {
		db.away.Store(true)
		time.AfterFunc(20*time.Second, func() { db.away.Store(false) })
		require.NoError(t, t.catchUp(db, mq.HandleConfig{DeliveriesMax: -1}, db.addOnce))
		require.Regexp(t, `a stored position cannot be loaded.*cure="check the database`, t.log.String())
	})
}

func TestIdlePartitionFollowsItsDatabase(t *testing.T) {
	withDatabase(t, "mem:", func(t *idleTest, db *database) {
		consumer := t.sink(t.follower(db), mq.HandleConfig{}, db.addOnce)
		require.NoError(t, t.client.AwaitGroup(t.ctx, "billing", "orders"))
		for position, from := range map[string]int{"": 0, "7": 7} {
			db.edit(func() {
				clear(db.counts)
				db.positions[ordersKey] = position
			})
			testwait.Sleep(12 * time.Second)
			db.requireRange(t, from, 10)
		}
		db.edit(func() { db.positions[ordersKey] = "10" }) // it stays, and names no topic
		testwait.Sleep(12 * time.Second)

		require.NoError(t, t.client.DeleteTopics(t.ctx, "orders"))
		db.edit(func() { clear(db.counts) })
		t.topic("orders", 1)
		t.numbers(0, 20)
		require.NoError(t, consumer.Sync(t.ctx))
		db.requireOnce(t, 20)
	})
}

// The group's commit is at the end, so only the database shows that there is work.
func TestCommandRebuildsAClearedDatabase(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 1)
		t.numbers(0, 10)
		db := newDatabase()
		require.NoError(t, t.catchUp(db, mq.HandleConfig{}, db.addOnce))

		c.Inject(kmsg.ConsumerGroupHeartbeat, mqtest.Fault{Delay: 2 * time.Second}) // the next member joins late
		cleared := newDatabase()
		t.sink(t.follower(cleared), mq.HandleConfig{}, cleared.addOnce)
		require.NoError(t, t.client.WaitIdle(t.ctx))
		cleared.requireOnce(t, 10)
	})
}

func TestStoredPositionNoticesARestore(t *testing.T) {
	withDatabase(t, "file:"+t.TempDir(), func(t *idleTest, db *database) {
		var lastNight bytes.Buffer
		harness.Must(backup.Write(t.ctx, t.client, &lastNight, backup.Config{}))
		t.numbers(10, 15)
		require.NoError(t, t.catchUp(db, mq.HandleConfig{}, db.addOnce))
		require.NoError(t, t.client.Shutdown(t.ctx))

		dir := t.TempDir()
		harness.Must(backup.Restore(t.ctx, &lastNight, backup.RestoreConfig{DataDir: dir}))
		t.client, t.log = harness.OpenBus(t.ctx, t.T, "file:"+dir)
		t.numbers(15, 25) // the first five take the offsets of lost records
		require.NoError(t, t.catchUp(db, mq.HandleConfig{}, db.addOnce))
		db.requireOnce(t, 25)
	})
}

// Only a group's commit gets past a last dead letter.
func TestStoredPositionsAtTheNextStart(t *testing.T) {
	for name, c := range map[string]struct {
		cfg              mq.ConsumerConfig
		from, rejections int
	}{
		"a member":         {mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}, 0, 1},
		"fixed partitions": {mq.ConsumerConfig{Group: "billing", Partitions: map[mq.TopicPartition]int64{orders0: 2}}, 2, 1},
		"no group":         {mq.ConsumerConfig{Topics: []string{"orders"}}, 0, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withDatabase(t, "mem:", func(t *idleTest, db *database) {
				rejections := 0
				store := func(ctx context.Context, batch []*mq.Record) error {
					if batch[0].Offset == 9 {
						rejections++
						return mq.Reject(nil)
					}
					return db.addOnce(ctx, batch)
				}
				c.cfg.LoadPosition = db.position
				for range 2 {
					consumer := harness.Must(t.client.NewConsumer(c.cfg))
					require.NoError(t, t.catchUpWith(consumer, mq.HandleConfig{DeadLetters: "dead", BatchRecordsMax: 1}, store))
				}
				db.requireRange(t, c.from, 9)
				require.Equal(t, c.rejections, rejections)
			})
		})
	}
}

func TestPositionsThatCouldCountTwiceAreRefused(t *testing.T) {
	const otherTopic = "%d/0/AQIDBAUGBwgJCgsMDQ4PEA"
	for name, c := range map[string]struct {
		commit         mq.CommittedOffset
		position, want string
	}{
		"none, after plain commits": {mq.CommittedOffset{Offset: 4}, "", `store "4" to go on there or "0"`},
		"one of the copied topic":   {mq.CommittedOffset{Offset: 4, Metadata: "stored=" + fmt.Sprintf(otherTopic, 54)}, fmt.Sprintf(otherTopic, 56), `store "4"`},
		"one from before the copy":  {mq.CommittedOffset{Offset: 4, Metadata: "stored=4"}, fmt.Sprintf(otherTopic, 52), `store "4"`},
		"beyond the end":            {mq.CommittedOffset{}, "11", "offset 11 lies beyond the end"},
		"a typo":                    {mq.CommittedOffset{}, "4 ", `"4 " is neither a position`},
	} {
		t.Run(name, func(t *testing.T) {
			withDatabase(t, "mem:", func(t *idleTest, db *database) {
				require.NoError(t, t.client.CommitOffsets(t.ctx, "billing", map[mq.TopicPartition]mq.CommittedOffset{orders0: c.commit}))
				db.positions[ordersKey] = c.position
				for range 2 {
					require.ErrorContains(t, t.catchUp(db, mq.HandleConfig{}, db.addOnce), c.want)
					db.requireOnce(t, 0)
				}
				db.edit(func() { db.positions[ordersKey] = "4" })
				require.NoError(t, t.catchUp(db, mq.HandleConfig{}, db.addOnce))
				db.requireRange(t, 4, 10)
			})
		})
	}
}

// The copy of a cluster translates each commit's offset, and keeps its metadata.
func TestStoredPositionOfACopiedTopicGoesByTheCommit(t *testing.T) {
	withDatabase(t, "mem:", func(t *idleTest, db *database) {
		db.positions[ordersKey] = "54/0/AQIDBAUGBwgJCgsMDQ4PEA"
		copied := map[mq.TopicPartition]mq.CommittedOffset{orders0: {Offset: 4, Metadata: "stored=" + db.positions[ordersKey]}}
		for range 2 {
			require.NoError(t, t.client.CommitOffsets(t.ctx, "billing", copied))
		}
		require.NoError(t, t.catchUp(db, mq.HandleConfig{}, db.addOnce))
		db.requireRange(t, 4, 10)
	})
}

func TestOnlyTheDatabaseMovesAStoredPosition(t *testing.T) {
	withDatabase(t, "mem:", func(t *idleTest, db *database) {
		for _, cfg := range []mq.ConsumerConfig{
			{Topics: []string{"orders"}, AutoOffsetReset: mq.ResetLatest},
			{Topics: []string{"orders"}, AutoOffsetReset: mq.ResetNone},
			{Partitions: map[mq.TopicPartition]int64{orders0: mq.OffsetLatest}},
		} {
			cfg.LoadPosition = db.position
			_, err := t.client.NewConsumer(cfg)
			require.ErrorContains(t, err, "LoadPosition needs ResetEarliest")
		}
		_, err := mq.Checkpoint(t.ctx)
		require.ErrorContains(t, err, "needs the context of a handler")

		consumer := t.follower(db)
		require.ErrorIs(t, consumer.Seek(orders0, 3), errors.ErrUnsupported)
		require.ErrorIs(t, consumer.Rewind(&mq.Record{Topic: "orders"}), errors.ErrUnsupported)
		for _, err = range consumer.Records(t.ctx) {
			break
		}
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.ErrorIs(t, harness.TxnProducer(t.T, t.client).Transact(t.ctx, func(tx *mq.Transaction) error {
			return tx.Handle(consumer, mq.HandleConfig{}, t.event)
		}), errors.ErrUnsupported)
		require.NoError(t, consumer.Close())

		require.NoError(t, t.catchUp(db, mq.HandleConfig{}, db.addOnce))
		start := map[mq.TopicPartition]mq.CommittedOffset{orders0: {}}
		require.ErrorIs(t, t.client.ResetGroup(t.ctx, "billing", "orders", mq.AtStart()), errors.ErrUnsupported)
		require.ErrorIs(t, t.client.CommitOffsets(t.ctx, "billing", start), errors.ErrUnsupported)
		edited := harness.Must(t.client.CommittedOffsets(t.ctx, "billing"))
		edited[orders0] = mq.CommittedOffset{Offset: 3, Metadata: edited[orders0].Metadata}
		require.ErrorIs(t, t.client.CommitOffsets(t.ctx, "billing", edited), errors.ErrUnsupported)

		plain := t.sink(t.consumer("billing", "orders"), mq.HandleConfig{}, db.add) // the group has given its positions up
		require.NoError(t, plain.Sync(t.ctx))
		require.NoError(t, plain.Close())
		require.NoError(t, t.client.CommitOffsets(t.ctx, "billing", start))
	})
}

func TestOutputsAreWrittenBeforeTheDatabaseCommits(t *testing.T) {
	withOrders(t, 3, func(t *billingTest) {
		db := newDatabase()
		calls := 0
		require.NoError(t, t.catchUp(db, mq.HandleConfig{}, func(ctx context.Context, batch []*mq.Record) error {
			calls++
			if calls == 1 {
				require.NoError(t, t.producer.Send(ctx, refused(), nil))
			}
			for _, r := range batch {
				require.NoError(t, t.invoice(ctx, r.Key))
			}
			if err := db.addOnce(ctx, batch); err != nil {
				require.ErrorIs(t, err, mq.ErrMessageTooLarge)
				return nil // which does not hide the failure
			}
			require.Equal(t, 3, t.invoiced())
			require.ErrorContains(t, t.invoice(ctx, []byte("late")), "send it before Checkpoint")
			return nil
		}))
		require.Equal(t, []int{1, 2}, db.batches)
	})
}
