package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// offsets maps partitions to offsets.
type offsets = map[mq.TopicPartition]int64

func comparePartitions(a, b mq.TopicPartition) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

func sortedPartitions[V any](m map[mq.TopicPartition]V) []mq.TopicPartition {
	return slices.SortedFunc(maps.Keys(m), comparePartitions)
}

// partitionText returns a partition's name as Kafka prints it: topic-0.
func partitionText(tp mq.TopicPartition) string { return fmt.Sprintf("%s-%d", tp.Topic, tp.Partition) }

// byTopic yields topics and their partitions, both in order.
func byTopic(partitions []mq.TopicPartition) iter.Seq2[string, []int32] {
	return func(yield func(string, []int32) bool) {
		numbers := make(map[string][]int32)
		for _, tp := range partitions {
			numbers[tp.Topic] = append(numbers[tp.Topic], tp.Partition)
		}
		for _, name := range slices.Sorted(maps.Keys(numbers)) {
			slices.Sort(numbers[name])
			if !yield(name, slices.Compact(numbers[name])) {
				return
			}
		}
	}
}

// The special timestamps of ListOffsets that package mq has no constants for.
const (
	offsetMaxTimestamp  = -3
	offsetEarliestLocal = -4
	offsetLatestTiered  = -5
	offsetPendingUpload = -6
)

// listOffsetsSince has the first ListOffsets version that knows each of them. Older brokers would read them as times.
var listOffsetsSince = map[int64]int16{offsetMaxTimestamp: 7, offsetEarliestLocal: 8, offsetLatestTiered: 9, offsetPendingUpload: 11}

// electionTime is how long a command waits for a partition without a leader, before it shows the others.
const electionTime = 3 * time.Second

// listOffsets returns each partition's offset at a time (-1 if no record is that late), or the partition's error.
func listOffsets(c *call, partitions []mq.TopicPartition, at int64) (found offsets, failed map[mq.TopicPartition]error) {
	found = make(offsets)
	failed = make(map[mq.TopicPartition]error)
	for began := time.Now(); ; {
		for name, numbers := range byTopic(partitions) {
			listOffsetsOfTopic(c, name, numbers, at, func(n int32, offset int64, err error) {
				tp := mq.TopicPartition{Topic: name, Partition: n}
				if err != nil {
					failed[tp] = err
					return
				}
				delete(failed, tp)
				found[tp] = offset
			})
		}
		partitions = slices.DeleteFunc(sortedPartitions(failed), func(tp mq.TopicPartition) bool { return !mayRetryListOffsets(failed[tp]) })
		if len(partitions) == 0 || time.Since(began) > electionTime || retry.Sleep(c.ctx, retryPause) != nil {
			return found, failed
		}
	}
}

// mayRetryListOffsets reports whether err may pass by itself, as a network error or an election does. Kafka counts an
// unknown partition as retriable too, but a command reports that at once.
func mayRetryListOffsets(err error) bool {
	code, refused := errors.AsType[mq.Error](err)
	if !refused || code == mq.ErrBrokerNotAvailable {
		return true
	}
	return code.Retriable() && code != mq.ErrUnknownTopicOrPartition
}

// listOffsetsOfTopic sends one request to each leader, and passes the results to report. A later call of report for a
// partition overrides an earlier one.
func listOffsetsOfTopic(c *call, name string, numbers []int32, at int64, report func(n int32, offset int64, err error)) {
	info, err := c.client.DescribeTopic(c.stepContext(), name)
	byLeader := make(map[int32][]kmsg.ListOffsetsRequestTopicPartition)
	for _, n := range numbers {
		switch {
		case err != nil:
			report(n, -1, err)
		case n < 0 || int(n) >= len(info.Partitions):
			report(n, -1, mq.ErrUnknownTopicOrPartition)
		case info.Partitions[n].Leader < 0:
			report(n, -1, mq.ErrLeaderNotAvailable)
		default:
			leader := info.Partitions[n].Leader
			byLeader[leader] = append(byLeader[leader], kmsg.ListOffsetsRequestTopicPartition{Partition: n, CurrentLeaderEpoch: -1, Timestamp: at})
		}
	}

	for leader, asked := range byLeader {
		resp, err := c.client.RoundTrip(c.stepContext(), leader, &kmsg.ListOffsetsRequest{
			Version: 11, ReplicaID: -1, TimeoutMillis: c.brokerTimeoutMillis(), Topics: []kmsg.ListOffsetsRequestTopic{{Topic: name, Partitions: asked}},
		})
		if err == nil && resp.GetVersion() < listOffsetsSince[at] {
			err = mq.ErrUnsupportedVersion
		}
		for _, p := range asked {
			report(p.Partition, -1, cmp.Or(err, mq.ErrProtocol)) // overridden if the response has the partition
		}
		if err != nil {
			continue
		}
		for _, t := range resp.(*kmsg.ListOffsetsResponse).Topics {
			for _, p := range t.Partitions {
				report(p.Partition, p.Offset, responseError(name, p.ErrorCode, nil))
			}
		}
	}
}
