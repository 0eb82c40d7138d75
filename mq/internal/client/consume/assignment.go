package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file adds and removes a consumer's partitions. They come from the configuration, from the topics' metadata, or
// from the group. assign fetches nothing before OnAssigned has returned. unassign first stops the partitions' records,
// then waits for the running loop body and commits, and only then calls OnRevoked.
//
// The consumer "yields" records to the caller's range loop, and the "loop body" is the caller's code for one record.

// run maintains the consumer's assignment until it is closed.
func (c *Consumer) run() {
	switch {
	case len(c.cfg.Partitions) > 0:
		c.runFixed()
	case c.group != nil:
		c.group.run(c.ctx)
	default:
		c.runTopics()
	}
}

// runFixed consumes the configured partitions.
func (c *Consumer) runFixed() {
	partitions := slices.SortedFunc(maps.Keys(c.cfg.Partitions), kafka.TopicPartition.Compare)
	for failures := 1; c.ctx.Err() == nil; failures++ {
		err := c.assign(c.ctx, partitions, c.cfg.Partitions, nil)
		if err == nil || c.ctx.Err() != nil {
			return
		}
		c.queueError(err)
		_ = retry.Sleep(c.ctx, c.client.LongBackoff(failures))
	}
}

// runTopics consumes all partitions of the configured topics, also those that are added later.
func (c *Consumer) runTopics() {
	for {
		v := c.client.Cluster.View()
		offsets := make(map[kafka.TopicPartition]int64)
		missing := false
		for _, topic := range c.cfg.Topics {
			tv := v.Topics.Get(topic)
			if tv == nil || len(tv.Partitions) == 0 {
				missing = true
				continue
			}
			c.mu.Lock()
			for i := range tv.Partitions {
				tp := kafka.TopicPartition{Topic: topic, Partition: int32(i)}
				if c.mu.partitions[tp] == nil {
					offsets[tp] = c.resetOffsetLocked(tp)
				}
			}
			c.mu.Unlock()
		}

		if len(offsets) > 0 {
			_ = c.assign(c.ctx, slices.SortedFunc(maps.Keys(offsets), kafka.TopicPartition.Compare), offsets, nil)
		}
		var retryMissing <-chan time.Time
		if missing {
			const manyFailures = 10 // a topic may be missing for long, so skip the short pauses
			retryMissing = time.After(c.client.LongBackoff(manyFailures))
		}

		select {
		case <-c.metadataUpdated:
		case <-retryMissing:
			c.client.Cluster.RefreshSoon(c.cfg.Topics...)
		case <-c.ctx.Done():
			return
		}
	}
}

// assign adds partitions. offsets says where they start; nil means at the committed offsets. assignedIDs has the
// partitions' topic ids if the group assigns by id.
func (c *Consumer) assign(ctx context.Context, partitions []kafka.TopicPartition, offsets map[kafka.TopicPartition]int64, assignedIDs map[kafka.TopicPartition][16]byte) error {
	committed, ids, err := c.committedFor(ctx, partitions, offsets)
	if err != nil {
		return err
	}
	for _, tp := range partitions {
		if DifferentTopics(assignedIDs[tp], ids[tp.Topic]) { // the group will soon change the assignment
			return fmt.Errorf("%s: %w", tp, mqerr.Code(kerr.UnknownTopicID))
		}
	}

	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		return kerr.ErrClosed
	}

	if c.group != nil {
		c.group.failureStreak = retry.Lasting{} // an assignment ends the group's run of failures
	}

	v := c.client.Cluster.View()
	c.noteExistingTopicsLocked(v) // metadataChanged may not have seen this view yet
	for _, tp := range partitions {
		pp := &partition{tp: tp, committed: noOffset, uncommittedReset: noOffset, leader: -1, leaderEpoch: -1, fetchedEpoch: unknownEpoch, paused: true}
		pp.topicID = cmp.Or(assignedIDs[tp], ids[tp.Topic])
		pp.lastStable = -1
		pp.assignedByID = assignedIDs != nil
		c.setStartOffsetLocked(pp, offsets, committed)
		c.awaitPositionLocked(pp)
		c.mu.partitions[tp] = pp
		c.updateLeaderLocked(v, pp)
	}
	c.mu.Unlock()

	c.client.Logger.LogAttrs(ctx, slog.LevelDebug, "mq consumer: partitions assigned", slog.Any("partitions", partitions))
	c.call(ctx, c.cfg.OnAssigned, partitions)
	c.mu.Lock()
	for _, tp := range partitions {
		if pp := c.mu.partitions[tp]; pp != nil {
			pp.paused = false
			if pp.seekCount == 0 { // only now, since the end is committed at once, and OnAssigned may seek
				c.useEndLocked(pp, c.mu.firstEnds)
			}
			delete(c.mu.firstEnds, tp)
			if pp.needsSeek { // it has no offset, and ResetNone leaves the choice to the caller
				c.queueErrorLocked(&mqerr.OpError{Op: "start", Subject: tp.String(), Err: mqerr.ErrNoOffset})
			}
			if pp.leader < 0 {
				c.client.Cluster.RefreshSoon(tp.Topic)
			}
			c.refetchLocked(pp)
		}
	}
	c.mu.Unlock()
	wake.Up(c.partitionsAdded)
	return nil
}

// call runs a callback, if it is set, on its own goroutine, since it may exit the goroutine as t.FailNow does.
func (c *Consumer) call(ctx context.Context, callback Callback, partitions []kafka.TopicPartition) {
	if callback == nil {
		return
	}
	defer c.client.WarnWhileWaiting("mq consumer: waiting for OnAssigned, OnRevoked or OnLost", c.Name(), "keep these callbacks short")()

	var wg sync.WaitGroup
	wg.Go(func() { c.callbacks.Run(func() { callback(ctx, slices.Clone(partitions)) }) })
	wg.Wait()
}

// committedFor fetches the committed offsets of those partitions that start from one, with their topics' ids.
func (c *Consumer) committedFor(ctx context.Context, partitions []kafka.TopicPartition, offsets map[kafka.TopicPartition]int64) (map[kafka.TopicPartition]kafka.CommittedOffset, topicIDs, error) {
	var ask []kafka.TopicPartition
	for _, tp := range partitions {
		start, explicit := offsets[tp]
		needsCommit := !explicit || start == kafka.OffsetCommitted || c.cfg.LoadPosition != nil
		if c.group != nil && needsCommit {
			ask = append(ask, tp)
		}
	}
	if len(ask) == 0 {
		return nil, nil, nil
	}
	ctx, cancel := c.client.Running().WithTimeout(ctx, c.cfg.SessionTimeout)
	defer cancel()
	committed, ids, err := c.fetchCommitted(ctx, ask)
	if err == nil && len(committed) < len(ask) {
		err = c.findAddedPartitions(ctx)
	}
	if err != nil {
		return nil, nil, &mqerr.OpError{Op: "fetch committed offsets of", Subject: "group " + c.cfg.Group, Err: err}
	}
	return committed, ids, nil
}

// unassignReason says why a consumer gives up partitions.
type unassignReason int8

const (
	partitionsRevoked unassignReason = iota // the group waits for the member, and still accepts its commits
	partitionsLost                          // the group has removed the member, so waiting and committing are pointless
)

// unassign stops yielding the partitions' records, commits if it can, calls OnRevoked or OnLost, and removes them.
func (c *Consumer) unassign(ctx context.Context, partitions []kafka.TopicPartition, reason unassignReason) {
	if len(partitions) == 0 {
		return
	}
	c.stopYielding(partitions)
	if reason == partitionsRevoked {
		stopWarning := c.client.WarnWhileWaiting("mq consumer: a rebalance waits for the running handler or loop body", c.Name(),
			"run long work from a job queue")
		c.awaitBody(ctx)
		stopWarning()
	}
	c.endHandlers(partitions)
	if reason == partitionsRevoked {
		bodyUsedUpTime := ctx.Err() != nil // then a failed commit only repeats records, and must not end the loop
		err := c.commitLast(ctx)
		if err != nil && !bodyUsedUpTime && !IsRebalanceError(err) && !errors.Is(err, context.Canceled) {
			c.queueError(err)
		}
	}

	c.client.Logger.LogAttrs(ctx, slog.LevelDebug, "mq consumer: partitions revoked", slog.Any("partitions", partitions), slog.Bool("lost", reason == partitionsLost))
	if reason == partitionsLost {
		c.callOnLost(ctx, partitions)
	} else {
		c.call(ctx, c.cfg.OnRevoked, partitions)
	}

	c.mu.Lock()
	for _, tp := range partitions {
		if pp := c.mu.partitions[tp]; pp != nil {
			if c.mu.exit.pp == pp { // the next owner gets the record at which the loop was left
				c.mu.exit = loopExit{}
			}
			if pp.hasLeftRecordLocked() {
				c.mu.revokedWithLeft[tp] = pp.left.offset
			}
			if c.txn.enlisted && pp.yieldedSinceCommit() {
				c.txn.lostPartitions = true // the open transaction must abort
			}
			if pp.uncommittedReset.Offset >= 0 { // remember AutoOffsetReset's choice, in case the partition returns
				c.mu.revokedWithReset[tp] = pp
			}
			delete(c.mu.partitions, tp)
		}
	}
	c.mu.revoking = false
	c.mu.Unlock()
	wake.Up(c.readyToYield)
}

// callOnLost calls OnLost. Without one it calls OnRevoked, with an ended context, so that its writes fail before they
// can overwrite those of the partitions' next owner.
func (c *Consumer) callOnLost(ctx context.Context, partitions []kafka.TopicPartition) {
	if c.cfg.OnLost != nil || c.cfg.OnRevoked == nil {
		c.call(ctx, c.cfg.OnLost, partitions)
		return
	}

	c.client.Logger.Warn("mq consumer: the group has removed this member, so OnRevoked gets a context that has ended", "group", c.cfg.Group,
		"cure", "set ConsumerConfig.OnLost, and discard buffered records there")
	ctx, cancel := context.WithCancelCause(ctx)
	cancel(mqerr.ErrNotAssigned)
	c.call(ctx, c.cfg.OnRevoked, partitions)
}

// stopYielding stops yielding records of the partitions; unassign must follow. Until then a transaction gets no records
// of other partitions either, for two reasons. Back-to-back transactions would keep unassign waiting. And an abort does
// not rewind revoked partitions, so the next transaction would commit their positions past the aborted records.
func (c *Consumer) stopYielding(partitions []kafka.TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range partitions {
		if pp := c.mu.partitions[tp]; pp != nil {
			c.mu.revoking = true
			pp.revoked.Store(true)
			c.dropChunksLocked(pp)
			if pp.inputs.endWait != nil {
				pp.inputs.endWait()
			}
		}
	}
}

// awaitBody waits until no loop body of a revoked partition runs and no transaction holds records, or until ctx ends.
func (c *Consumer) awaitBody(ctx context.Context) {
	for {
		c.mu.Lock()
		txnHasRecords := c.txn.hasRecords
		c.mu.Unlock()
		pp := c.yieldingPartition.Load()
		bodyRuns := pp != nil && pp.revoked.Load()
		if !bodyRuns && !txnHasRecords {
			wake.Up(c.bodyEnded) // a rebalance and Shutdown may both wait
			return
		}
		select {
		case <-c.bodyEnded:
		case <-ctx.Done():
			return
		}
	}
}
