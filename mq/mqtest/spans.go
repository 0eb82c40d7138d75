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

// roundDuration is how long readSpans consumes before it checks the consumer's positions.
const roundDuration = 20 * time.Millisecond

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
func readSpans(ctx context.Context, client *mq.Client, all map[mq.TopicPartition]span) ([]*mq.Record, error) {
	reader := spanReader{unfinished: map[mq.TopicPartition]span{}, counts: map[mq.TopicPartition]int{}}
	starts := map[mq.TopicPartition]int64{}
	for tp, s := range all {
		if s.start < s.end {
			reader.unfinished[tp] = s
			starts[tp] = s.start
		}
	}
	if len(starts) == 0 {
		return nil, nil
	}

	consumer, err := client.NewConsumer(mq.ConsumerConfig{Partitions: starts, Isolation: mq.ReadCommitted, FetchWaitMax: roundDuration})
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	for len(reader.unfinished) > 0 {
		if err := ctx.Err(); err != nil {
			return nil, fmt.Errorf("%v could not be read: %w", slices.Collect(maps.Keys(reader.unfinished)), err)
		}
		if err := reader.readRound(ctx, consumer); err != nil {
			return nil, err
		}
		maps.DeleteFunc(reader.unfinished, func(tp mq.TopicPartition, s span) bool {
			position, _ := consumer.Position(tp)
			return position >= s.end
		})
	}
	slices.SortStableFunc(reader.records, func(a, b *mq.Record) int { return cmp.Compare(a.Partition, b.Partition) })
	return reader.records, nil
}

// spanReader collects the records of readSpans.
type spanReader struct {
	unfinished map[mq.TopicPartition]span
	counts     map[mq.TopicPartition]int
	records    []*mq.Record
}

// readRound consumes for roundDuration, or until every span has reached its end or its limit.
func (sr *spanReader) readRound(ctx context.Context, consumer *mq.Consumer) error {
	ctx, cancel := context.WithTimeout(ctx, roundDuration)
	defer cancel()
	for r, err := range consumer.Records(ctx) {
		if err != nil {
			return err
		}
		tp := mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		s, ok := sr.unfinished[tp]
		if !ok {
			continue
		}
		if r.Offset < s.end {
			sr.records = append(sr.records, r)
		}
		sr.counts[tp]++
		if r.Offset+1 >= s.end || sr.counts[tp] == s.limit {
			delete(sr.unfinished, tp)
		}
		if len(sr.unfinished) == 0 {
			break
		}
	}
	return nil
}
