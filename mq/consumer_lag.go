package mq

import (
	"context"
	"errors"
)

// Lag returns, for each partition that the consumer has, how many offsets lie between its Position and the end of what it may read: the high watermark,
// or under ReadCommitted the last stable offset. It asks the leaders, so the answer is also right for a consumer that stands still. Records that were
// fetched and not yielded count, as do the markers of transactions and the gaps of compaction.
//
// A partition whose position is not known yet is left out. With an error Lag returns what it could find out; errors are those of Client.ListOffsets.
func (c *Consumer) Lag(ctx context.Context) (map[TopicPartition]int64, error) {
	if c.ctx.Err() != nil {
		return nil, &OpError{Op: "lag", Err: ErrClosed}
	}
	lag := map[TopicPartition]int64{}
	var errs []error
	for topic, partitions := range byTopic(c.Assignment()) {
		starts, ends := map[int32]ListedOffset{}, map[int32]ListedOffset{}
		err := c.c.eachLeader(ctx, topic, partitions, func(leader int32, led []int32) error {
			if err := c.c.listOffsets(ctx, leader, topic, led, OffsetEarliest, c.cfg.Isolation, starts); err != nil {
				return err
			}
			return c.c.listOffsets(ctx, leader, topic, led, OffsetLatest, c.cfg.Isolation, ends)
		})
		if err != nil {
			errs = append(errs, &OpError{Op: "lag in", Subject: topic, Err: err})
		}
		for index, end := range ends {
			tp := TopicPartition{topic, index}
			if at, err := c.Position(tp); err == nil && (at >= 0 || at == OffsetEarliest) {
				lag[tp] = max(end.Offset-max(at, starts[index].Offset), 0)
			}
		}
	}
	return lag, errors.Join(errs...)
}
