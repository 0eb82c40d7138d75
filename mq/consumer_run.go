package mq

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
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
			tv := v.Topics.Get(topic)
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
			c.c.cluster.RefreshSoon(c.cfg.Topics...)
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
				c.c.cluster.RefreshSoon(tp.Topic)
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
			c.txn.lost = c.txn.lost || (c.txn.on && pp.consumed())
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

// The offset that a reset finds is committed at once, before any other offset. Otherwise a restart or a rebalance would
// resolve "latest" again and skip the records written meanwhile.

var noOffset = CommittedOffset{Offset: -1, LeaderEpoch: -1}

// topicBegin is a topic's state when the consumer first saw it.
type topicBegin struct {
	id         [16]byte // if known
	partitions int      // partitions from this number on were created later; 0: all were
}

// noteTopicsLocked records which partitions the topics began with. All partitions of a missing or recreated topic count
// as new. If old is set, the view predates the consumer and may lack an existing topic, so missing topics are not
// recorded.
func (c *Consumer) noteTopicsLocked(v *transport.View, old bool) {
	for _, topic := range c.cfg.Topics {
		tv := v.Topics.Get(topic)
		if tv == nil {
			continue
		}
		knownMissing := !old && Error(tv.ErrorCode) == ErrUnknownTopicOrPartition
		if tv.ErrorCode != 0 && !knownMissing {
			continue
		}

		was, known := c.mu.topics[topic]
		switch {
		case !known:
			if tv.ErrorCode != 0 {
				c.c.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, unknownTopicText, slog.String("topic", topic))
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

// locate resolves OffsetEarliest and OffsetLatest for the broker's partitions, and after a leader change checks that
// the new leader has the records fetched so far. It returns false if there was nothing to do.
func (f *consumerFetcher) locate() bool {
	c := f.c
	var search, validate []fetchItem
	epochs := make(map[*consumerPartition]int32)
	now := time.Now()
	c.mu.Lock()
	for _, pp := range c.mu.partitions {
		suspended := pp.held || pp.stuck || pp.revoked.Load()
		if pp.leader != f.broker || suspended || now.Before(pp.notBefore) {
			continue
		}
		switch {
		case pp.next == OffsetEarliest || pp.next == OffsetLatest:
			search = append(search, fetchItem{pp, pp.version, pp.next})
		case pp.validate && pp.next >= 0 && pp.nextEpoch >= 0:
			validate = append(validate, fetchItem{pp, pp.version, pp.next})
			epochs[pp] = pp.nextEpoch
		case pp.validate:
			pp.validate = false
		}
	}
	c.mu.Unlock()
	if len(search)+len(validate) == 0 {
		return false
	}

	sortByPartition(search)
	sortByPartition(validate)
	var err error
	if len(search) > 0 {
		err = f.search(search)
	}
	if err == nil && len(validate) > 0 {
		err = f.validate(validate, epochs)
	}
	if err != nil {
		c.mu.Lock()
		for _, it := range slices.Concat(search, validate) {
			c.retryLocked(it.pp, err)
		}
		c.mu.Unlock()
		c.c.cluster.RefreshSoon()
	}
	return true
}

// search asks for the earliest or latest offsets.
func (f *consumerFetcher) search(items []fetchItem) error {
	c := f.c
	req := kmsg.NewPtrListOffsetsRequest()
	req.IsolationLevel = int8(c.cfg.Isolation)
	for _, it := range items {
		i := len(req.Topics) - 1
		if i < 0 || req.Topics[i].Topic != it.pp.tp.Topic {
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: it.pp.tp.Topic})
			i++
		}
		rp := kmsg.NewListOffsetsRequestTopicPartition()
		rp.Partition, rp.Timestamp = it.pp.tp.Partition, it.offset // the protocol also uses -1 and -2
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, rp)
	}

	resp, err := f.request(req, 0)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, t := range resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, part := range t.Partitions {
			if pp := f.partitionOfLocked(items, t.Topic, part.Partition, part.ErrorCode); pp != nil {
				c.beginLocked(pp, CommittedOffset{Offset: part.Offset, LeaderEpoch: part.LeaderEpoch})
			}
		}
	}
	return nil
}

// validate asks where the leader's log ends for the epoch of the last record before the position (KIP-320).
func (f *consumerFetcher) validate(items []fetchItem, epochs map[*consumerPartition]int32) error {
	c := f.c
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	for _, it := range items {
		i := len(req.Topics) - 1
		if i < 0 || req.Topics[i].Topic != it.pp.tp.Topic {
			req.Topics = append(req.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: it.pp.tp.Topic})
			i++
		}
		rp := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		rp.Partition, rp.LeaderEpoch = it.pp.tp.Partition, epochs[it.pp]
		rp.CurrentLeaderEpoch = -1
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, rp)
	}

	resp, err := f.request(req, 0)
	if err != nil && !errors.Is(err, ErrVersion) {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil { // the broker is too old for this request
		for _, it := range items {
			it.pp.validate = false
		}
		return nil
	}

	for _, t := range resp.(*kmsg.OffsetForLeaderEpochResponse).Topics {
		for _, part := range t.Partitions {
			if pp := f.partitionOfLocked(items, t.Topic, part.Partition, part.ErrorCode); pp != nil {
				pp.validate = false
				if part.EndOffset >= 0 { // else the leader has no epochs that old: there is nothing to compare
					c.truncatedLocked(pp, part.EndOffset)
				}
			}
		}
	}
	return nil
}

// partitionOfLocked is currentLocked that also handles the partition's error code, and returns nil after an error.
func (f *consumerFetcher) partitionOfLocked(items []fetchItem, topic string, partition int32, code int16) *consumerPartition {
	pp := f.currentLocked(items, topic, partition)
	if pp == nil {
		return nil
	}
	if err := Error(code); err != 0 {
		f.c.retryLocked(pp, err)
		if !err.Retriable() {
			f.c.reportLocked(&OpError{Op: "find an offset of", Subject: pp.tp.String(), Err: err})
		}
		f.c.c.cluster.RefreshSoon(topic)
		return nil
	}
	pp.failures = 0
	return pp
}

// followerLease is how long a consumer stays with a follower that returns no records before it asks the leader again,
// since the follower may be cut off without knowing. followerLease is also how long the consumer stays with the leader
// after a follower has failed.
const followerLease = 30 * time.Second

// readReplica is the follower in the consumer's rack that the leader has chosen (KIP-392). The zero value is none.
type readReplica struct {
	chosen bool
	broker int32
	until  time.Time // the lease's end; if none is chosen, when the consumer may use one again
}

// source returns the broker that the partition is fetched from.
func (pp *consumerPartition) source() int32 {
	if pp.replica.chosen {
		return pp.replica.broker
	}
	return pp.leader
}

// referLocked switches the partition to a follower. It returns false if the client does not know that broker.
func (c *Consumer) referLocked(pp *consumerPartition, follower int32) bool {
	if _, known := c.c.cluster.View().Brokers[follower]; !known {
		c.backOffLocked(pp)
		return false
	}
	pp.replica = readReplica{true, follower, time.Now().Add(followerLease)}
	c.startFetcherLocked(follower)
	c.refetchLocked(pp)
	return true
}

// leaveFollowerLocked switches the partition back to its leader, if a follower serves it.
func (c *Consumer) leaveFollowerLocked(pp *consumerPartition, failed bool) {
	if !pp.replica.chosen {
		return
	}
	pp.replica = (readReplica{})
	if failed {
		pp.replica.until = time.Now().Add(followerLease)
	}
	c.refetchLocked(pp)
}

// renewLocked extends the lease of a follower that returned records, and ends a lease that has expired.
func (c *Consumer) renewLocked(pp *consumerPartition, records bool) {
	switch {
	case !pp.replica.chosen:
	case records:
		pp.replica.until = time.Now().Add(followerLease)
	case time.Now().After(pp.replica.until):
		c.leaveFollowerLocked(pp, false)
	}
}

// rackLocked returns the rack for a fetch, or none while the leader would choose a follower that has just failed.
func (c *Consumer) rackLocked(items []fetchItem, now time.Time) string {
	if c.cfg.Rack == "" || slices.ContainsFunc(items, func(it fetchItem) bool { return it.pp.replica.chosen }) {
		return c.cfg.Rack
	}
	if slices.ContainsFunc(items, func(it fetchItem) bool { return now.Before(it.pp.replica.until) }) {
		return ""
	}
	return c.cfg.Rack
}
