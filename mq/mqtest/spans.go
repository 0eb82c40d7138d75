package mqtest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// readPause is how long readSpans consumes before it checks the consumer's positions.
const readPause = 20 * time.Millisecond

// span is the range of offsets [start, end) that a check reads from one partition.
type span struct {
	start, end int64
	limit      int // the most records to read; 0: all
}

// readableSpans returns, for each partition of a topic, the span from the log start to the last stable offset.
func readableSpans(ctx context.Context, client *mq.Client, topic string) (map[mq.TopicPartition]span, error) {
	starts, err := client.ListOffsets(ctx, topic, mq.OffsetEarliest)
	if err != nil {
		return nil, err
	}
	ends, err := client.ListStableOffsets(ctx, topic, mq.OffsetLatest)
	all := map[mq.TopicPartition]span{}
	for partition, end := range ends {
		all[mq.TopicPartition{Topic: topic, Partition: partition}] = span{start: starts[partition].Offset, end: end.Offset}
	}
	return all, err
}

// readSpans returns the committed records of spans, ordered by partition and offset.
//
// A span may end in transaction markers or in a gap from compaction, so its last offset may never be delivered.
// readSpans therefore consumes in short rounds, and after each also finishes the spans that the consumer has passed.
func readSpans(ctx context.Context, client *mq.Client, all map[mq.TopicPartition]span) (records []*mq.Record, _ error) {
	unread := map[mq.TopicPartition]int64{}
	counts := map[mq.TopicPartition]int{}
	for tp, s := range all {
		if s.start < s.end {
			unread[tp] = s.start
		}
	}

	if len(unread) == 0 {
		return nil, nil
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Partitions: maps.Clone(unread), Isolation: mq.ReadCommitted, FetchWaitMax: readPause})
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	for len(unread) > 0 && ctx.Err() == nil {
		pause, cancel := context.WithTimeout(ctx, readPause)
		for r, err := range consumer.Records(pause) {
			if err != nil {
				cancel()
				return nil, err
			}
			tp := mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			if _, ok := unread[tp]; ok && r.Offset < all[tp].end {
				records = append(records, r)
			}
			counts[tp]++
			if r.Offset+1 >= all[tp].end || counts[tp] == all[tp].limit {
				delete(unread, tp)
			}
			if len(unread) == 0 {
				break
			}
		}
		cancel()
		maps.DeleteFunc(unread, func(tp mq.TopicPartition, _ int64) bool {
			position, _ := consumer.Position(tp)
			return position >= all[tp].end
		})
	}

	if len(unread) > 0 {
		return nil, fmt.Errorf("%v could not be read: %w", slices.Collect(maps.Keys(unread)), ctx.Err())
	}
	slices.SortStableFunc(records, func(a, b *mq.Record) int { return cmp.Compare(a.Partition, b.Partition) })
	return records, nil
}
