package mq

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/client/consume"
)

// Read yields a topic's committed records from one bound up to another, in offset order within each partition, and then
// ends. It needs no group, calls no hook, and skips the copies that [Queue.Redrive] has sent.
//
// Read never goes beyond the end that the topic had when the loop began, and waits for the transactions that were open
// then. Between times it yields the records with from <= Timestamp < to, in whole milliseconds. Timestamps need not
// rise, so it scans to the topic's end to find them. A range that ends before its start is empty. Compaction may remove
// a record whose newer value lies beyond the range.
//
// An error ends the sequence, and a sequence without one is complete. Errors: ctx's; ErrUnknownTopicOrPartition;
// ErrLeaderNotAvailable after RequestTimeout without a leader; ErrOffsetOutOfRange if a partition does not have a given
// offset, or loses records before they are read; ErrUnknownTopicID if the topic is created again meanwhile; an
// [*UnreadableError]; those of ListOffsets; ErrClosed.
func (c *Client) Read(ctx context.Context, topic string, from, to Bound) iter.Seq2[*Record, error] {
	return func(yield func(*Record, error) bool) {
		if err := c.read(ctx, topic, from, to, yield); err != nil {
			yield(nil, &OpError{Op: "read", Subject: topic, Err: cmp.Or(c.loops.NodeErr(), err)})
		}
	}
}

// read is the loop of Read. It gives yield no errors.
func (c *Client) read(ctx context.Context, topic string, from, to Bound, yield func(*Record, error) bool) error {
	if err := cmp.Or(from.check(), to.check()); err != nil {
		return err
	}
	var partitions []int32 // nil: all
	if to.kind == boundOffsets {
		partitions = slices.Concat(to.partitions(), from.partitions())
	}
	logs, err := c.listLogBounds(ctx, topic, partitions)
	if err != nil {
		return err
	}

	scanEnd := to
	if to.kind == boundTime {
		scanEnd = AtEnd()
	}
	starts, startErr := from.resolve(ctx, c, topic, logs)
	ends, endErr := scanEnd.resolve(ctx, c, topic, logs)
	if err := cmp.Or(startErr, endErr); err != nil {
		return err
	}

	return c.readOffsets(ctx, topic, logs, starts, ends, func(r *Record, _ error) bool {
		tooEarly := from.kind == boundTime && r.Timestamp.UnixMilli() < from.millis
		tooLate := to.kind == boundTime && r.Timestamp.UnixMilli() >= to.millis
		isCopy := !from.readsCopies && redrivenForOthers(r)
		return tooEarly || tooLate || isCopy || yield(r, nil)
	})
}

// readOffsets yields the committed records of the partitions in ends, redriven copies included. A partition that starts
// lacks is read from its start in logs. yield gets no errors.
func (c *Client) readOffsets(ctx context.Context, topic string, logs logBounds, starts, ends map[int32]int64, yield func(*Record, error) bool) error {
	cfg := ConsumerConfig{Partitions: map[TopicPartition]int64{}, AutoOffsetReset: ResetNone, DisableHooks: true, expectsDeletion: true}
	unread := consume.Range{TopicID: logs.topicID, Ends: map[int32]int64{}, Epochs: map[int32]int32{}}
	for index, end := range ends {
		if start := max(starts[index], logs.starts[index].Offset); start < end {
			cfg.Partitions[TopicPartition{topic, index}] = start
			unread.Ends[index] = end
			unread.Epochs[index] = logs.highWatermarks[index].LeaderEpoch
		}
	}
	if len(unread.Ends) == 0 {
		return nil
	}
	unread.Check = func(ctx context.Context, ends map[int32]int64) error {
		now, err := c.listLogBoundsAgain(ctx, topic, logs, slices.Collect(maps.Keys(ends)))
		if err != nil {
			return err
		}
		return now.checkOffsets(ends)
	}

	// The consumer would take its offsets for those of an earlier topic that the client still remembers.
	if known := c.cluster.View().Topics.Get(topic); known != nil && consume.DifferentTopics(known.ID, logs.topicID) {
		if err := c.cluster.Refresh(ctx, topic); err != nil {
			return err
		}
	}
	consumer, err := c.NewConsumer(cfg)
	if err != nil {
		return err
	}
	defer consumer.Close()

	return consumer.engine.ReadRange(ctx, unread, consumer.withRecords(yield))
}
