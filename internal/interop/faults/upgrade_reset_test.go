package faults

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// Until the last broker is upgraded, ResetGroup is refused and changes nothing, whichever release coordinates the group.
func TestUpgradeWithResetsOfRunningGroups(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	client := c.Connect(t)
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 1, Replicas: 3}))
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "events"}))

	var handled [4]atomic.Int64 // by group; their names hash to neighbouring partitions of the offsets
	for i := range handled {
		member, err := client.NewConsumer(mq.ConsumerConfig{Group: fmt.Sprint("g", i), Topics: []string{"events"}})
		require.NoError(t, err)
		client.Go(func(ctx context.Context) error {
			return member.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
				handled[i].Add(1)
				return nil
			})
		})
	}

	c.atEachStage(now, func(stage string) {
		if stage == "stage3" {
			return
		}
		harness.Eventually(t, "the upgraded brokers coordinate groups too", func() bool {
			offsets, err := client.DescribeTopic(ctx, "__consumer_offsets")
			var all []mq.TopicPartition
			for _, p := range offsets.Partitions {
				all = append(all, mq.TopicPartition{Topic: offsets.Name, Partition: p.Partition})
			}
			return err == nil && client.ElectLeaders(ctx, mq.ElectPreferred, all...) == nil
		})
		for i := range handled {
			group := fmt.Sprint("g", i)
			require.NoError(t, client.AwaitGroup(ctx, group, "events"))
			before, err := client.DescribeGroup(ctx, group)
			require.NoError(t, err)
			require.Len(t, before.Members, 1)

			err = client.ResetGroup(ctx, group, "events", mq.AtStart())
			require.ErrorIs(t, err, mq.ErrNonEmptyGroup, stage)
			require.ErrorContains(t, err, "finish the upgrade")
			after, err := client.DescribeGroup(ctx, group)
			require.NoError(t, err)
			require.Equal(t, before.Members, after.Members, stage)
			lag, err := client.GroupLag(ctx, group, "events")
			require.NoError(t, err)
			require.Zero(t, lag[0], stage)
			require.EqualValues(t, 1, handled[i].Load(), stage)
		}
	})

	require.NoError(t, client.ResetGroup(ctx, "g0", "events", mq.AtStart()))
	require.NoError(t, client.AwaitGroup(ctx, "g0", "events"))
	require.EqualValues(t, 2, handled[0].Load())
}
