package mq

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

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
	partitions := slices.SortedFunc(maps.Keys(c.cfg.Partitions), compareTopicPartitions)
	for failures := 1; c.ctx.Err() == nil; failures++ {
		err := c.assign(c.ctx, partitions, c.cfg.Partitions)
		if err == nil || c.ctx.Err() != nil {
			return
		}
		c.report(err)
		_ = retry.Sleep(c.ctx, c.c.longBackoff(failures))
	}
}

// runTopics consumes all partitions of the configured topics, also those that are added later.
func (c *Consumer) runTopics() {
	for {
		v := c.c.cluster.View()
		offsets := make(map[TopicPartition]int64)
		missing := false
		for _, topic := range c.cfg.Topics {
			tv := v.Topics[topic]
			if tv == nil || len(tv.Partitions) == 0 {
				missing = true
				continue
			}
			c.mu.Lock()
			for i := range tv.Partitions {
				tp := TopicPartition{topic, int32(i)}
				if c.mu.partitions[tp] == nil {
					offsets[tp] = c.resetToLocked(tp)
				}
			}
			c.mu.Unlock()
		}
		if len(offsets) > 0 {
			_ = c.assign(c.ctx, slices.SortedFunc(maps.Keys(offsets), compareTopicPartitions), offsets)
		}
		var again <-chan time.Time
		if missing {
			again = time.After(c.c.longBackoff(10))
		}
		select {
		case <-c.topicsNew:
		case <-again:
			c.c.cluster.RefreshSoon()
		case <-c.ctx.Done():
			return
		}
	}
}

// assign adds partitions. offsets says where they start; nil means at the committed offsets.
func (c *Consumer) assign(ctx context.Context, partitions []TopicPartition, offsets map[TopicPartition]int64) error {
	committed, err := c.committedFor(ctx, partitions, offsets)
	if err != nil {
		return err
	}
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		return ErrClosed
	}
	v := c.c.cluster.View()
	for _, tp := range partitions {
		pp := &consumerPartition{tp: tp, committed: noOffset, start: noOffset, leader: -1, leaderEpoch: -1, nextEpoch: -1, held: true}
		c.startLocked(pp, offsets, committed)
		c.mu.partitions[tp] = pp
		c.followLocked(v, pp)
	}
	c.mu.Unlock()
	c.c.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "mq consumer: partitions assigned", slog.Any("partitions", partitions))
	c.call(ctx, c.cfg.OnAssigned, partitions)
	c.mu.Lock()
	for _, tp := range partitions {
		if pp := c.mu.partitions[tp]; pp != nil {
			pp.held = false
			if pp.stuck {
				c.reportLocked(&OpError{Op: "start", Subject: tp.String(), Err: ErrNoOffset})
			}
			if pp.leader < 0 {
				c.c.cluster.RefreshSoon()
			}
			c.refetchLocked(pp)
		}
	}
	c.mu.Unlock()
	wake.Up(c.assigned)
	return nil
}

// call runs a callback, if it is set, on its own goroutine, since it may exit the goroutine as t.FailNow does.
func (c *Consumer) call(ctx context.Context, callback func(context.Context, *Consumer, []TopicPartition), partitions []TopicPartition) {
	if callback == nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { c.callback.run(func() { callback(ctx, c, partitions) }) })
	wg.Wait()
}

// committedFor fetches the committed offsets of those partitions that start from one.
func (c *Consumer) committedFor(ctx context.Context, partitions []TopicPartition, offsets map[TopicPartition]int64) (map[TopicPartition]CommittedOffset, error) {
	var ask []TopicPartition
	for _, tp := range partitions {
		if o, ok := offsets[tp]; c.group != nil && (!ok || o == OffsetCommitted) {
			ask = append(ask, tp)
		}
	}
	if len(ask) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.SessionTimeout)
	defer cancel()
	committed, err := c.group.coordinator.fetchCommitted(ctx, ask)
	if err != nil {
		return nil, &OpError{Op: "fetch committed offsets of", Subject: "group " + c.cfg.Group, Err: err}
	}
	return committed, nil
}

// unassign revokes partitions: it stops yielding their records, waits for the running loop body, and calls the
// callback. commits says whether the group still accepts commits.
func (c *Consumer) unassign(ctx context.Context, partitions []TopicPartition, commits bool) {
	if len(partitions) == 0 {
		return
	}
	c.withhold(partitions)
	if commits {
		c.awaitBody(ctx)
		if err := c.commitLast(ctx); err != nil && !rebalanced(err) && !errors.Is(err, context.Canceled) {
			c.report(err)
		}
	}
	c.c.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "mq consumer: partitions revoked", slog.Any("partitions", partitions), slog.Bool("lost", !commits))
	callback := c.cfg.OnRevoked
	if !commits {
		callback = c.cfg.OnLost
	}
	c.call(ctx, callback, partitions)
	c.mu.Lock()
	for _, tp := range partitions {
		if pp := c.mu.partitions[tp]; pp != nil {
			if c.mu.left == pp {
				c.mu.left = nil
			}
			c.txn.lost = c.txn.lost || c.txn.on && pp.consumed()
			if pp.start.Offset >= 0 {
				c.mu.former[tp] = pp
			}
			delete(c.mu.partitions, tp)
		}
	}
	c.mu.revoking = false
	c.mu.Unlock()
	wake.Up(c.more)
}

// withhold stops yielding records of the partitions; unassign must follow. Until then a transaction gets no records of
// other partitions either: back-to-back transactions would keep unassign waiting, and one would commit the positions
// that an aborted one left in these partitions.
func (c *Consumer) withhold(partitions []TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range partitions {
		if pp := c.mu.partitions[tp]; pp != nil {
			c.mu.revoking = true
			pp.revoked.Store(true)
			c.purgeLocked(pp)
		}
	}
}

// awaitBody waits until no loop body of a revoked partition runs and no transaction holds records, or until ctx ends.
func (c *Consumer) awaitBody(ctx context.Context) {
	for {
		c.mu.Lock()
		used := c.txn.used
		c.mu.Unlock()
		if pp := c.active.Load(); !used && (pp == nil || !pp.revoked.Load()) {
			return
		}
		select {
		case <-c.idle:
		case <-ctx.Done():
			return
		}
	}
}

// A position counts as soon as it is known: the offset that a reset found is committed at once, before any other.
// Otherwise a restart or a rebalance would resolve "latest" again and skip the records written meanwhile.

var noOffset = CommittedOffset{Offset: -1, LeaderEpoch: -1}

// topicBegin is a topic's state when the consumer first saw it.
type topicBegin struct {
	id         [16]byte // if known
	partitions int      // partitions from this number on were created later; 0: all were
}

// noteTopicsLocked records which partitions the topics began with. A missing topic will be new, as is a recreated one.
// But if the view is old, it may lack a topic that was created before the consumer.
func (c *Consumer) noteTopicsLocked(v *transport.View, old bool) {
	for _, topic := range c.cfg.Topics {
		tv := v.Topics[topic]
		if tv == nil || tv.ErrorCode != 0 && (old || Error(tv.ErrorCode) != ErrUnknownTopicOrPartition) {
			continue
		}
		was, known := c.mu.topics[topic]
		switch {
		case !known:
			if tv.ErrorCode != 0 {
				c.c.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, "mq consumer: waiting for a topic that the cluster does not know", slog.String("topic", topic))
			}
			c.mu.topics[topic] = topicBegin{tv.ID, len(tv.Partitions)}
		case len(tv.Partitions) == 0 || tv.ID == was.id:
		case was.id == [16]byte{}: // the topic exists by now, or the cluster has begun to report ids
			c.mu.topics[topic] = topicBegin{tv.ID, was.partitions}
		default:
			c.mu.topics[topic] = topicBegin{id: tv.ID}
		}
	}
}

// resetToLocked returns where a partition without a committed offset starts.
func (c *Consumer) resetToLocked(tp TopicPartition) int64 {
	begin, known := c.mu.topics[tp.Topic]
	if c.cfg.AutoOffsetReset == ResetLatest && (!known || int(tp.Partition) < begin.partitions) {
		return OffsetLatest
	}
	return OffsetEarliest
}

// startLocked sets where a new partition starts.
func (c *Consumer) startLocked(pp *consumerPartition, offsets map[TopicPartition]int64, committed map[TopicPartition]CommittedOffset) {
	pp.covered.Store(-1)
	pp.epoch.Store(-1)
	former := c.mu.former[pp.tp]
	delete(c.mu.former, pp.tp)
	o, ok := committed[pp.tp]
	given, explicit := offsets[pp.tp]
	switch {
	case explicit && given != OffsetCommitted:
		pp.next = given
		pp.covered.Store(given)
	case ok:
		pp.committed = o
		pp.next, pp.nextEpoch = o.Offset, o.LeaderEpoch
		pp.covered.Store(o.Offset)
		pp.epoch.Store(o.LeaderEpoch)
	case former != nil: // its start was never committed; followLocked notices if the topic was recreated
		pp.topic, pp.reset = former.topic, true
		c.beginLocked(pp, former.start)
	case c.cfg.AutoOffsetReset == ResetNone:
		pp.next = OffsetCommitted
		pp.stuck = true // unless OnAssigned seeks
	default:
		pp.next, pp.reset = c.resetToLocked(pp.tp), true
	}
	pp.position.Store(pp.next)
	pp.origin = pp.next
}

// beginLocked makes the partition continue at an offset that was looked up. Earlier records count as consumed.
func (c *Consumer) beginLocked(pp *consumerPartition, o CommittedOffset) {
	pp.next, pp.nextEpoch, pp.validate = o.Offset, o.LeaderEpoch, false
	pp.position.CompareAndSwap(OffsetEarliest, o.Offset)
	pp.position.CompareAndSwap(OffsetLatest, o.Offset)
	pp.epoch.Store(o.LeaderEpoch)
	c.coverLocked(pp, o.Offset)
	if pp.origin < 0 {
		pp.origin = o.Offset
	}
	if pp.reset {
		pp.reset, pp.start = false, o
		wake.Up(c.found)
	}
}
