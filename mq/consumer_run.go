package mq

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// run keeps the consumer's partitions until it is closed.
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
	partitions := make([]TopicPartition, 0, len(c.cfg.Partitions))
	for tp := range c.cfg.Partitions {
		partitions = append(partitions, tp)
	}
	slices.SortFunc(partitions, compareTopicPartitions)
	for failures := 1; c.ctx.Err() == nil; failures++ {
		err := c.assign(c.ctx, partitions, c.cfg.Partitions)
		if err == nil || c.ctx.Err() != nil {
			return
		}
		c.mu.Lock()
		c.reportLocked(err)
		c.mu.Unlock()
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
			added := make([]TopicPartition, 0, len(offsets))
			for tp := range offsets {
				added = append(added, tp)
			}
			slices.SortFunc(added, compareTopicPartitions)
			_ = c.assign(c.ctx, added, offsets)
		}
		var again <-chan time.Time
		if missing {
			t := time.NewTimer(c.c.longBackoff(10))
			again = t.C
			defer t.Stop()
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

// assign adds partitions. Offsets says where to start; nil means at the committed offsets.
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
			c.hurryLocked(pp)
		}
	}
	c.mu.Unlock()
	return nil
}

// call runs a callback, if there is one, on a goroutine of its own, since it may end that as FailNow does.
func (c *Consumer) call(ctx context.Context, callback func(context.Context, *Consumer, []TopicPartition), partitions []TopicPartition) {
	if callback == nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { c.callback.run(func() { callback(ctx, c, partitions) }) })
	wg.Wait()
}

// committedFor asks for the committed offsets that the start needs.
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

// unassign takes partitions away: no more of their records are yielded, and once the loop body that is running has ended the callback is called.
// Commits says that the group still accepts commits.
func (c *Consumer) unassign(ctx context.Context, partitions []TopicPartition, commits bool) {
	if len(partitions) == 0 {
		return
	}
	c.withhold(partitions)
	if commits {
		c.awaitBody(ctx)
		if err := c.commitLast(ctx); err != nil && !groupMovedOn(err) && !errors.Is(err, context.Canceled) {
			c.mu.Lock()
			c.reportLocked(err)
			c.mu.Unlock()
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
	signal(c.more)
}

// withhold has no more records of the partitions yielded; unassign must follow. Until then a transaction gets no records of others either:
// transactions back to back would keep unassign waiting, and one would commit the positions that an aborted one has left in these partitions.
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

// awaitBody waits until the running loop body is not one of a revoked partition and no transaction has records of this consumer, or ctx ends.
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
