package kafkadiff

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestReassignAsApache has our client move a partition between the brokers of Apache Kafka and between ours, and compares what it is told.
func TestReassignAsApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three JVMs")
	}
	want := reassignStory(t, harness.StartKraftKafkas(t, "4.4.0", 3))
	require.Equal(t, want, reassignStory(t, harness.StartDiffBrokers(t, 3)))
	t.Logf("%q", want)
}

func reassignStory(t *testing.T, side *harness.KafkaSide) (told []string) {
	ctx, moved := harness.Context(t), mq.TopicPartition{Topic: "moved"}
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: side.Addrs})
	require.NoError(t, err)
	defer client.Close()
	awaitMembers(side, 3)
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: moved.Topic, Assignment: [][]int32{{1}}}))
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: moved.Topic}))
	move := func(p mq.TopicPartition, replicas []int32) {
		err := client.Reassign(ctx, map[mq.TopicPartition][]int32{p: replicas})
		code, ok := errors.AsType[mq.Error](err)
		require.True(t, ok || err == nil, err)
		told = append(told, fmt.Sprintf("%v to %#v: %d", p, replicas, code))
	}
	for _, wrong := range [][]int32{nil, {}, {2, 2}, {9}, {-1}} {
		move(moved, wrong)
	}
	move(mq.TopicPartition{Topic: moved.Topic, Partition: 1}, []int32{1})
	move(mq.TopicPartition{Topic: "missing"}, []int32{1})
	for _, replicas := range [][]int32{{2, 3}, {3, 2}, {1, 2, 3}, {2}} {
		move(moved, replicas)
		harness.Eventually(t, fmt.Sprint("the partition is on ", replicas), func() bool {
			under, err := client.Reassignments(ctx)
			require.NoError(t, err)
			info, err := client.DescribeTopic(ctx, moved.Topic)
			return err == nil && len(under) == 0 && slices.Equal(info.Partitions[0].Replicas, replicas)
		})
	}
	resp, err := client.RoundTrip(ctx, 2, &kmsg.DescribeLogDirsRequest{Version: 4, Topics: []kmsg.DescribeLogDirsRequestTopic{{Topic: moved.Topic, Partitions: []int32{0, 1}}}})
	require.NoError(t, err)
	for _, dir := range resp.(*kmsg.DescribeLogDirsResponse).Dirs {
		for _, topic := range dir.Topics {
			for _, p := range topic.Partitions {
				told = append(told, fmt.Sprintln(dir.ErrorCode, topic.Topic, p.Partition, p.Size > 0, p.OffsetLag, p.IsFuture))
			}
		}
	}
	return told
}
