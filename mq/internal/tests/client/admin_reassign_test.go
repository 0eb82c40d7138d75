//go:build integration

package client_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var moved = mq.TopicPartition{Topic: "t", Partition: 0}

func moveTo(ctx context.Context, client *mq.Client, replicas ...int32) error {
	return client.Reassign(ctx, map[mq.TopicPartition][]int32{moved: replicas})
}

// awaitMoved waits until a partition is on these brokers and no others.
func awaitMoved(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client, p mq.TopicPartition, replicas ...int32) {
	t.Helper()
	testwait.Until(t, fmt.Sprintf("%v is on %v", p, replicas), func() bool {
		info, err := client.DescribeTopic(ctx, p.Topic)
		return err == nil && slices.Equal(info.Partitions[p.Partition].Replicas, replicas) &&
			slices.Equal(c.InSync(p.Topic, p.Partition), slices.Sorted(slices.Values(replicas)))
	})
}

func TestReassign(t *testing.T) {
	disk := vfs.NewMem()
	harness.WithClient(t, mq.ClusterConfig{Brokers: 4, DataDir: "data", FS: disk}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		empty := func(broker string) func() bool {
			return func() bool {
				names, err := disk.ReadDir("data/" + broker + "/topics")
				return err == nil && len(names) == 0
			}
		}
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Assignment: [][]int32{{1}}}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		require.ErrorIs(t, moveTo(ctx, client), mq.ErrNoReassignmentInProgress)
		for _, wrong := range [][]int32{{}, {2, 2}, {9}, {-1}} {
			require.ErrorIs(t, moveTo(ctx, client, wrong...), mq.ErrInvalidReplicaAssignment)
		}
		for _, wrong := range []mq.TopicPartition{{Topic: "t", Partition: 1}, {Topic: "t", Partition: -1}, {Topic: "u", Partition: 0}} {
			require.ErrorIs(t, client.Reassign(ctx, map[mq.TopicPartition][]int32{wrong: {1}}), mq.ErrUnknownTopicOrPartition)
		}

		require.NoError(t, c.Stop(ctx, 3))
		require.NoError(t, c.Stop(ctx, 4))
		require.NoError(t, moveTo(ctx, client, 4, 3))
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t"}), "replicas that are being added raise no min.insync.replicas")
		under, err := client.Reassignments(ctx)
		require.NoError(t, err)
		require.Equal(t, map[mq.TopicPartition]mq.Reassignment{moved: {Replicas: []int32{4, 3, 1}, Adding: []int32{4, 3}, Removing: []int32{1}}}, under)
		require.NoError(t, moveTo(ctx, client))
		awaitMoved(ctx, t, c, client, moved, 1)

		require.NoError(t, moveTo(ctx, client, 2, 3))
		testwait.Until(t, "broker 2 has copied it", func() bool { return len(c.InSync("t", 0)) == 2 })
		require.NoError(t, c.Stop(ctx, 1))
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t"}))
		require.ErrorContains(t, moveTo(ctx, client), "records would be lost")
		require.NoError(t, c.Restart(ctx, 3))
		awaitMoved(ctx, t, c, client, moved, 2, 3)
		require.False(t, empty("mq-1")())
		require.NoError(t, c.Restart(ctx, 1))
		testwait.Until(t, "a broker that was down deletes its replica", empty("mq-1"))
		require.NoError(t, moveTo(ctx, client, 1))
		testwait.Until(t, "so does one that runs", empty("mq-2"))
		last := &mq.Record{Topic: "t"}
		require.NoError(t, p.SendSync(ctx, last))
		require.EqualValues(t, 2, last.Offset)
	})
}

func TestReassignThrottled(t *testing.T) {
	for _, side := range []string{"leader", "follower"} {
		harness.WithClient(t, mq.ClusterConfig{Brokers: 2, Broker: mq.Config{ReplicaFetchBytesMax: 10_000}}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
			key := side + ".replication.throttled."
			require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Assignment: [][]int32{{1}}, Configs: map[string]string{key + "replicas": "0:1, 0:2"}}))
			setRate := func(rate string) {
				for _, id := range c.IDs() {
					require.NoError(t, client.AlterBrokerConfigs(ctx, id, mq.ConfigChange{Name: key + "rate", Value: rate}))
				}
			}
			p, err := client.NewProducer(mq.ProducerConfig{})
			require.NoError(t, err)
			for range 100 {
				require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Value: make([]byte, 10_000)}))
			}
			setRate("20000")
			require.NoError(t, moveTo(ctx, client, 1, 2))
			testwait.Sleep(10 * time.Second) // virtual time
			dirs, err := client.LogDirs(ctx, 2)
			require.NoError(t, err)
			require.InDelta(t, 220_000, dirs[0].Replicas[moved].Bytes, 30_000, side)
			require.InDelta(t, 78, dirs[0].Replicas[moved].Lag, 3, side)
			setRate("1000000")
			awaitMoved(ctx, t, c, client, moved, 1, 2)
			setRate("1")
			for range 5 {
				require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Value: make([]byte, 10_000)}))
			}
			require.Len(t, c.InSync("t", 0), 2, "a replica in sync is not held back")
		})
	}
}

// A partition and its group's offsets are reassigned, canceled and redirected while brokers lose power. The producer
// sees no error, and the log has each record once.
func TestReassignInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-3", "1-3") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			harness.InBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) { reassignInChaos(ctx, t, seed) })
		})
	}
}

func reassignInChaos(ctx context.Context, t *testing.T, seed uint64) {
	c := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 5, Seed: seed, Broker: mq.Config{OffsetsTopicNumPartitions: 1}})
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 2}))
	require.NoError(t, client.CommitOffsets(ctx, "g", map[mq.TopicPartition]mq.CommittedOffset{moved: {Offset: 7}}))
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	writing, stop := context.WithCancel(ctx)
	defer stop()
	var writer errgroup.Group
	sent := 0
	writer.Go(func() (err error) {
		for ; err == nil && writing.Err() == nil; sent++ {
			err = p.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte(strconv.Itoa(sent))})
			testwait.Sleep(10 * time.Millisecond)
		}
		return err
	})
	rng, offsets := rand.New(rand.NewPCG(seed, 0)), mq.TopicPartition{Topic: "__consumer_offsets", Partition: 0}
	for range 40 {
		var replicas []int32 // nil cancels
		for _, i := range rng.Perm(5)[:rng.IntN(4)] {
			replicas = append(replicas, int32(i+1))
		}
		_ = client.Reassign(ctx, map[mq.TopicPartition][]int32{moved: replicas, offsets: replicas}) // refusals are expected
		if victim := 1 + rng.Int32N(30); victim <= 5 {
			require.NoError(t, c.Kill(victim))
			require.NoError(t, c.Restart(ctx, victim))
		}
		testwait.Sleep(time.Duration(rng.IntN(3)) * 20 * time.Millisecond)
	}
	testwait.Until(t, "the last reassignment", func() bool {
		return client.Reassign(ctx, map[mq.TopicPartition][]int32{moved: {5, 1}, offsets: {2}}) == nil
	})
	awaitMoved(ctx, t, c, client, moved, 5, 1)
	awaitMoved(ctx, t, c, client, offsets, 2)
	stop()
	require.NoError(t, writer.Wait())
	committed, err := client.CommittedOffsets(ctx, "g")
	require.NoError(t, err)
	require.EqualValues(t, 7, committed[moved].Offset)
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{moved: 0}})
	require.NoError(t, err)
	read := 0
	for r, err := range consumer.Records(ctx) {
		require.NoError(t, err)
		require.Equal(t, strconv.Itoa(read), string(r.Value))
		read++
		if read == sent {
			break
		}
	}
	require.Equal(t, sent, read)
}
