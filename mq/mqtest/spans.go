package mqtest

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
)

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
func readSpans(ctx context.Context, client *mq.Client, all map[mq.TopicPartition]span) (records []*mq.Record, _ error) {
	byNumber := func(a, b mq.TopicPartition) int { return cmp.Compare(a.Partition, b.Partition) }
	for _, tp := range slices.SortedFunc(maps.Keys(all), byNumber) {
		read, err := readSpan(ctx, client, tp, all[tp])
		if err != nil {
			return nil, err
		}
		records = append(records, read...)
	}
	return records, nil
}

// readSpan returns the committed records of a span. If the log's start moves meanwhile, it begins again there.
func readSpan(ctx context.Context, client *mq.Client, tp mq.TopicPartition, s span) (records []*mq.Record, _ error) {
	if s.start >= s.end {
		return nil, nil
	}
	from := queueseam.FromWithCopies(mq.AtOffsets(map[int32]int64{tp.Partition: s.start}))
	to := mq.AtOffsets(map[int32]int64{tp.Partition: s.end})
	for r, err := range client.Read(ctx, tp.Topic, from, to) {
		if errors.Is(err, mq.ErrOffsetOutOfRange) {
			starts, _ := client.ListOffsets(ctx, tp.Topic, mq.OffsetEarliest) // after a failure, err is returned
			if start := starts[tp.Partition].Offset; start > s.start {
				s.start = start
				return readSpan(ctx, client, tp, s)
			}
		}
		if err != nil {
			return nil, err
		}
		records = append(records, r)
		if len(records) == s.limit {
			break
		}
	}
	return records, nil
}
