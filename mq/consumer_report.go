package mq

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/client/consume"
	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
)

// A group's loop over Records can repeat its work at every start without a failing call: it leaves at a record that it
// never finishes, or it never commits. So a run ends with an error for both. A consumer tells the run when it closes,
// and the run's stop asks the group, since another consumer may have committed those records since.

// noteDoubts is called when the consumer has closed.
func (c *Consumer) noteDoubts() {
	program := &c.client.program
	for tp, offset := range c.engine.LeftRecords() {
		isNews := program.noteLeftRecord(c.cfg.Group, TopicPartition(tp), offset)
		if isNews && program.kind() == noRun { // the error of a deferred Commit is usually dropped
			c.client.cfg.Logger.Warn("a consumer has closed with an unfinished record", "err", consume.LeftError(c.cfg.Group, tp, offset))
		}
	}
	if c.engine.NeverCommitted() && !c.client.inMemory {
		program.noteNeverCommitted(c.cfg.Group)
	}
}

// checkGroups returns the errors of a run for the groups that its consumers have left in doubt.
func (c *Client) checkGroups(ctx context.Context) (errs []error) {
	ctx, cancel := c.kafka.Running().WithTimeout(ctx, kafka.CloseTimeout)
	defer cancel()
	doubts := c.program.takeDoubts()
	for _, group := range slices.Sorted(maps.Keys(doubts)) {
		doubt := doubts[group]
		committed, err := c.CommittedOffsets(ctx, group) // after a failure, only the left records are certain
		for tp, offset := range doubt.left {
			if committed[tp].Offset <= offset {
				errs = append(errs, consume.LeftError(group, kafka.TopicPartition(tp), offset))
			}
		}
		if err == nil && doubt.neverCommitted && c.areAtStarts(ctx, committed) {
			errs = append(errs, fmt.Errorf("mq: group %s has finished records and never committed, so its next start gets them again; "+
				"use Consumer.Handle or CommitRecords, or read without a Group", group))
		}
	}
	return errs
}

// areAtStarts reports whether it is certain that no offset lies past the start of its log.
func (c *Client) areAtStarts(ctx context.Context, committed map[TopicPartition]CommittedOffset) bool {
	for topic, partitions := range byTopic(slices.Collect(maps.Keys(committed))) {
		starts, err := c.ListOffsets(ctx, topic, OffsetEarliest)
		isPast := func(p int32) bool { return committed[TopicPartition{topic, p}].Offset > starts[p].Offset }
		if err != nil || slices.ContainsFunc(partitions, isPast) {
			return false
		}
	}
	return true
}
