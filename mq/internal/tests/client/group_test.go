//go:build integration

package client_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// sendToEach sends n records to each of the first partitions of a topic.
func sendToEach(ctx context.Context, t *testing.T, producer *mq.Producer, topic string, partitions int32, n int) {
	for partition := range partitions {
		for range n {
			assert.NoError(t, producer.Send(ctx, &mq.Record{Topic: topic, Partition: partition}, nil))
		}
	}
	assert.NoError(t, producer.Flush(ctx))
}

func commitAt(ctx context.Context, t *testing.T, c *mq.Client, partition int32, offset int64) {
	tp := mq.TopicPartition{Topic: "events", Partition: partition}
	assert.NoError(t, c.CommitOffsets(ctx, "g", map[mq.TopicPartition]mq.CommittedOffset{tp: {Offset: offset, Metadata: "mine"}}))
}

func TestGroupLagCountsWhatTheLogHas(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 4}))
		sendToEach(ctx, t, byPartition(c), "events", 4, 10)
		harness.Must(c.DeleteRecords(ctx, "events", map[int32]int64{0: 4, 1: 4}))
		require.Equal(t, map[int32]int64{0: 6, 1: 6, 2: 10, 3: 10}, harness.Must(c.GroupLag(ctx, "g", "events")))

		commitAt(ctx, t, c, 1, 2) // before the start
		commitAt(ctx, t, c, 2, 7)
		commitAt(ctx, t, c, 3, 99) // beyond the end
		require.Equal(t, map[int32]int64{0: 6, 1: 6, 2: 3, 3: 0}, harness.Must(c.GroupLag(ctx, "g", "events")))
	})
}

func TestAwaitGroupNeedsNoCommitOfMarkersOrDeletedRecords(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 1}))
		await := func(limit time.Duration) error {
			ctx, cancel := context.WithTimeout(ctx, limit)
			defer cancel()
			return c.AwaitGroup(ctx, "g", "events")
		}
		producer := harness.TxnProducer(t, c)
		transact := func(records int, lasts time.Duration, result error) {
			assert.ErrorIs(t, producer.Transact(ctx, func(tx *mq.Transaction) error {
				for range records {
					assert.NoError(t, tx.Send(&mq.Record{Topic: "events"}))
				}
				assert.NoError(t, producer.Flush(ctx))
				testwait.Sleep(lasts)
				return result
			}), result)
		}
		abort := errors.New("abort")
		require.NoError(t, await(time.Second), "the topic is empty")

		transact(2, 0, nil)
		transact(50, 0, abort)
		commitAt(ctx, t, c, 0, 1)
		err := await(2 * time.Second)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "events/0 has a lag of 1")
		commitAt(ctx, t, c, 0, 99)
		require.ErrorIs(t, await(time.Second), context.DeadlineExceeded, "the commit is beyond the end")
		commitAt(ctx, t, c, 0, 2)
		require.NoError(t, await(time.Second))

		var open sync.WaitGroup
		open.Go(func() { transact(1, 5*time.Second, abort) })
		testwait.Sleep(time.Second)
		require.ErrorIs(t, await(time.Second), context.DeadlineExceeded, "the transaction may yet commit")
		require.NoError(t, await(5*time.Second))
		open.Wait()

		transact(1, 0, nil)
		open.Go(func() {
			testwait.Sleep(time.Second)
			harness.Must(c.DeleteRecords(ctx, "events", map[int32]int64{0: mq.OffsetLatest}))
			transact(1, 0, nil) // later than the call
		})
		require.NoError(t, await(5*time.Second))
		open.Wait()
	})
}

func TestGroupCallsRefuseMistakes(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 2}))
		sendToEach(ctx, t, byPartition(c), "events", 2, 10)
		commitAt(ctx, t, c, 0, 5)
		commitAt(ctx, t, c, 1, 5)
		require.NoError(t, harness.Must(c.NewQueue(mq.JobQueue("mail"))).Declare(ctx))

		require.ErrorIs(t, c.ResetGroup(ctx, "typo", "events", mq.AtStart()), mq.ErrGroupIDNotFound)
		require.ErrorIs(t, c.ResetGroup(ctx, "", "events", mq.AtStart()), mq.ErrInvalidGroupID)
		require.ErrorIs(t, c.ResetGroup(ctx, "g", "typo", mq.AtStart()), mq.ErrUnknownTopicOrPartition)
		require.ErrorIs(t, c.ResetGroup(ctx, "g", "events", mq.Bound{}), mq.ErrInvalidRequest)
		require.ErrorIs(t, c.ResetGroup(ctx, "g", "events", mq.AtOffsets(nil)), mq.ErrInvalidRequest)
		require.ErrorIs(t, c.ResetGroup(ctx, "g", "events", mq.AtOffsets(map[int32]int64{0: 1, 1: 11})), mq.ErrOffsetOutOfRange)
		require.ErrorIs(t, c.ResetGroup(ctx, "g", "events", mq.AtOffsets(map[int32]int64{0: 1, 2: 0})), mq.ErrUnknownTopicOrPartition)
		require.ErrorContains(t, c.ResetGroup(ctx, "mail", "mail", mq.AtStart()), "belongs to a queue")
		require.ErrorContains(t, c.AwaitGroup(ctx, "mail", "mail"), "belongs to a queue")
		require.Equal(t, map[int32]int64{0: 5, 1: 5}, harness.Must(c.GroupLag(ctx, "g", "events")))

		began := time.Now()
		require.NoError(t, c.ResetGroup(ctx, "g", "events", mq.AtOffsets(map[int32]int64{0: 1})))
		require.Less(t, time.Since(began), time.Second, "a group without members does not pause")
		require.Equal(t, map[int32]int64{0: 9, 1: 5}, harness.Must(c.GroupLag(ctx, "g", "events")))
		require.Equal(t, "mine", harness.Must(c.CommittedOffsets(ctx, "g"))[mq.TopicPartition{Topic: "events"}].Metadata)

		consumer := harness.Must(c.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"events"}}))
		for range consumer.Records(ctx) {
			require.ErrorContains(t, c.AwaitGroup(ctx, "g", "events"), "own handler")
			break
		}
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		err := c.ResetGroup(short, "g", "events", mq.AtEnd())
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "the reset holds")
		require.Equal(t, map[int32]int64{0: 0, 1: 0}, harness.Must(c.GroupLag(ctx, "g", "events")))

		require.NoError(t, consumer.Close())
		require.NoError(t, c.ResetGroup(ctx, "g", "events", mq.AtStart()))
		commitAt(ctx, t, c, 0, 3) // the group is open
		require.Equal(t, map[int32]int64{0: 7, 1: 10}, harness.Must(c.GroupLag(ctx, "g", "events")))
	})
}

// The members' heartbeats are far apart, so they learn of the reset at different times. The coordinator dies in the
// pause. Each partition must go back once, and no former owner may handle a record during the replay.
func TestResetOfARunningGroupOutlivesItsCoordinator(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolAuto} {
		harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
			const partitions = 4
			cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3})
			c := harness.Must(cluster.Connect(ctx))
			defer c.Close()
			require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: partitions}))

			var mu sync.Mutex
			var next [partitions]int64
			var jumps []string
			var replayBegan time.Time
			for _, interval := range []time.Duration{100 * time.Millisecond, 8 * time.Second} {
				cfg := mq.ConsumerConfig{Group: "g", Topics: []string{"events"}, GroupProtocol: protocol, HeartbeatInterval: interval, SessionTimeout: 25 * time.Second}
				consumer := harness.Must(c.NewConsumer(cfg))
				c.Go(func(ctx context.Context) error {
					return consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
						mu.Lock()
						defer mu.Unlock()
						if r.Offset != next[r.Partition] {
							jumps = append(jumps, fmt.Sprint(r.Partition, " to ", r.Offset))
							replayBegan = cmp.Or(replayBegan, time.Now())
						}
						next[r.Partition] = r.Offset + 1
						return nil
					})
				})
			}
			testwait.Sleep(20 * time.Second)
			producer := byPartition(c)
			sendToEach(ctx, t, producer, "events", partitions, 3)
			require.NoError(t, c.AwaitGroup(ctx, "g", "events"))
			since := time.Now()

			var background sync.WaitGroup
			background.Go(func() {
				for range 30 {
					sendToEach(ctx, t, producer, "events", partitions, 1)
					testwait.Sleep(500 * time.Millisecond)
				}
			})
			testwait.Sleep(3 * time.Second)
			offsets := harness.Must(c.DescribeTopic(ctx, "__consumer_offsets")).Partitions
			killedAt := time.Now().Add(300 * time.Millisecond)
			background.Go(func() {
				testwait.Sleep(time.Until(killedAt))
				assert.NoError(t, cluster.Kill(offsets[classicgroup.PartitionFor("g", int32(len(offsets)))].Leader))
			})
			resetAt := time.Now()
			require.NoError(t, c.ResetGroup(ctx, "g", "events", mq.AtTime(since)))
			require.GreaterOrEqual(t, time.Since(resetAt), 25*time.Second)
			returnedAt := time.Now()
			background.Wait()
			require.NoError(t, c.AwaitGroup(ctx, "g", "events"))

			mu.Lock()
			defer mu.Unlock()
			require.ElementsMatch(t, []string{"0 to 3", "1 to 3", "2 to 3", "3 to 3"}, jumps)
			require.Equal(t, [partitions]int64{33, 33, 33, 33}, next)
			require.GreaterOrEqual(t, replayBegan.Sub(resetAt), 25*time.Second)
			require.GreaterOrEqual(t, returnedAt.Sub(killedAt), 25*time.Second, "the next coordinator pauses anew")
		})
	}
}
