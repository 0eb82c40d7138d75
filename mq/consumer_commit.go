package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/timer"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A consumer commits from several goroutines: for the caller, on a timer, after a reset, and to keep offsets from
// expiring. An older commit must never overtake a newer one, and offsets must not be committed in a later generation
// than the one in which they were read. So every commit follows these steps:
//
//  1. Take Consumer.commitLock.
//  2. Read the membership, and only then the offsets.
//  3. Send the offsets, and record those that the coordinator has accepted.

const (
	// renewalsPerRetention is how many times a consumer renews its offsets within the coordinator's retention. The
	// period stays between renewalMin and renewalMax.
	renewalsPerRetention   = 4
	renewalMin, renewalMax = 100 * time.Millisecond, time.Hour
	// retentionAssumed stands in for a retention that the coordinator does not report. Apache Kafka keeps offsets no
	// shorter.
	retentionAssumed = time.Minute
	// commitBytesMax bounds one request's records in __consumer_offsets, which form one batch; brokers limit that to 1
	// MB.
	commitBytesMax = 1_000_000
	// commitItemBytes is the size of such a record without its group, topic and metadata.
	commitItemBytes = 64
)

// commitScope says what a commit covers.
type commitScope int

const (
	commitResets   commitScope = iota // only the start offsets that AutoOffsetReset has chosen
	commitConsumed                    // what AutoCommitInterval commits
	commitAll                         // what Commit commits: also a record whose loop body ended by break or return
)

// commitItem is a partition's offset in a commit.
type commitItem struct {
	pp               *consumerPartition
	tp               TopicPartition
	topicID          [16]byte // of the topic that the offset belongs to, if known
	o                CommittedOffset
	uncommittedReset CommittedOffset // pp.uncommittedReset when the commit began
	// renews is set if the commit only repeats the group's stored offset, to keep it from expiring. The field is the
	// same for all items of a request.
	renews bool
}

func (pp *consumerPartition) commitItemLocked(o CommittedOffset) commitItem {
	return commitItem{pp: pp, tp: pp.tp, topicID: pp.topicID, o: o, uncommittedReset: pp.uncommittedReset}
}

// Commit commits, for every assigned partition, the offset after the last record whose loop body has ended. In the
// body, it does not cover the current record. For a partition without such a record it commits the start offset. It
// retries until ctx ends.
//
// ErrIllegalGeneration, ErrUnknownMemberID and ErrRebalanceInProgress mean that the group has rebalanced, and the
// records may be delivered again, to any member. ErrUnknownTopicOrPartition means that a topic was deleted; all other
// partitions are committed. If the topic has been created again, its old offsets are dropped without an error. Commit
// also returns the broker's other errors, ErrClosed, and ctx's error, which wraps ErrUnknownOutcome if a commit was
// sent.
func (c *Consumer) Commit(ctx context.Context) error {
	if c.group == nil {
		return &OpError{Op: "commit", Err: errors.New("mq: the consumer has no Group")}
	}
	c.mu.Lock()
	inTransaction := c.txn.enlisted
	c.mu.Unlock()
	if inTransaction {
		return &OpError{Op: "commit", Err: errors.New("mq: a transaction consumes, and commits the offsets itself")}
	}
	c.commitReminder.dismiss()
	return c.commit(ctx, commitAll)
}

// commit commits the offsets in scope that are not committed yet.
func (c *Consumer) commit(ctx context.Context, scope commitScope) error {
	select {
	case <-c.commitLock: // one at a time, so that no older commit overtakes a newer one
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { c.commitLock <- struct{}{} }()

	generation, member := c.group.membership() // before the offsets, which must not be committed in a later generation
	c.mu.Lock()
	if scope == commitAll {
		if c.mu.closed {
			c.mu.Unlock()
			return ErrClosed
		}
		c.consumeLoopExitLocked()
	}
	items := c.commitItemsLocked(scope)
	c.mu.Unlock()
	return c.sendCommits(ctx, generation, member, items, commitItem.markCommittedLocked)
}

// sendCommits commits the items in as few requests as it can, and calls onSuccessLocked for each that has succeeded.
// The caller holds c.commitLock.
func (c *Consumer) sendCommits(ctx context.Context, generation int32, member string, items []commitItem, onSuccessLocked func(commitItem)) error {
	var unknownTopicErr error
	for len(items) > 0 {
		n := c.countFittingItems(items)
		err := error(ErrIllegalGeneration)
		if generation >= 0 || len(c.cfg.Partitions) > 0 { // a consumer with fixed partitions commits without a generation
			err = c.group.commit(ctx, generation, member, items[:n])
		}
		if errors.Is(err, ErrUnknownTopicOrPartition) { // the request's other partitions are committed
			unknownTopicErr = cmp.Or(unknownTopicErr, error(&OpError{Op: "commit", Subject: "group " + c.cfg.Group, Err: err}))
			items = items[n:]
			continue
		}
		if err != nil {
			return &OpError{Op: "commit", Subject: "group " + c.cfg.Group, Detail: c.group.refusalDetail(ctx, err), Err: err}
		}

		c.mu.Lock()
		for i := range n {
			onSuccessLocked(items[i])
		}
		c.mu.Unlock()
		items = items[n:]
	}
	return unknownTopicErr
}

// commitItemsLocked returns the offsets to commit, sorted by partition.
func (c *Consumer) commitItemsLocked(scope commitScope) []commitItem {
	var items []commitItem
	for _, pp := range c.mu.partitions {
		o := pp.uncommittedReset
		if scope >= commitConsumed {
			o = CommittedOffset{Offset: pp.consumedOffset.Load(), LeaderEpoch: pp.yieldedEpoch.Load()}
		} else if pp.txnOutcomeUnknown { // the start offset could undo what the transaction has committed
			continue
		}
		if o.Offset >= 0 && o.Offset != pp.committed.Offset {
			items = append(items, pp.commitItemLocked(o))
		}
	}
	slices.SortFunc(items, func(a, b commitItem) int { return compareTopicPartitions(a.tp, b.tp) })
	return items
}

// countFittingItems returns how many of the items fit into one request.
func (c *Consumer) countFittingItems(items []commitItem) int {
	size := 0
	for i, it := range items {
		size += commitItemBytes + len(c.cfg.Group) + len(it.tp.Topic) + len(it.o.Metadata)
		if i > 0 && size > commitBytesMax {
			return i
		}
	}
	return len(items)
}

// forgetProgress makes the records since the last commit count as not consumed.
func (c *Consumer) forgetProgress() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pp := range c.mu.partitions {
		c.setConsumedLocked(pp, -1)
	}
}

// commitLast makes the automatic commit before partitions are given up. Without AutoCommitInterval or Handle it commits
// only start offsets, and does not report a failure.
func (c *Consumer) commitLast(ctx context.Context) error {
	if c.cfg.AutoCommitInterval > 0 || c.commitsForHandle() {
		return c.ignoreTopicGone(c.commit(ctx, commitConsumed))
	}
	if c.group == nil {
		return nil
	}
	c.mu.Lock()
	pending := len(c.commitItemsLocked(commitResets)) > 0
	c.mu.Unlock()
	if !pending {
		return nil // without waiting for a commit that the caller has begun
	}
	ctx, cancel := c.client.running().WithTimeout(ctx, closeTimeout)
	defer cancel()
	c.handleResetCommitError(c.commit(ctx, commitResets))
	return nil
}

// commitInBackground commits in the background until the consumer is closed: consumed offsets every AutoCommitInterval,
// start offsets as soon as a reset has found them, and the offsets that would expire. It renews the latter as soon as
// it has the partitions, since the consumer may not live for a whole interval.
func (c *Consumer) commitInBackground() {
	auto := timer.NewInterval(c.cfg.AutoCommitInterval)
	r := offsetRenewal{succeeded: time.Now()}
	for {
		scope := commitResets
		select {
		case <-auto.Due():
			auto.Advance()
			scope = commitConsumed
		case <-c.resetResolved:
		case <-c.partitionsAdded:
			r.seen = nil
			c.renew(&r)
			continue
		case <-r.due:
			c.renew(&r)
			continue
		case <-c.ctx.Done():
			return
		}

		ctx, cancel := c.client.running().WithTimeout(c.ctx, max(c.cfg.AutoCommitInterval, c.client.cfg.RequestTimeout))
		err := c.ignoreTopicGone(c.commit(ctx, scope))
		cancel()
		if scope != commitConsumed {
			c.handleResetCommitError(err)
		} else if err != nil && c.ctx.Err() == nil && !isRebalanceError(err) {
			c.queueError(err)
		}
	}
}

// handleResetCommitError logs the failure of a commit that the caller did not ask for, and retries it if that may help.
func (c *Consumer) handleResetCommitError(err error) {
	closing := c.ctx.Err() != nil || errors.Is(err, ErrClosed)
	if err == nil || closing || isRebalanceError(err) {
		return
	}
	c.client.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, "mq consumer: where the group starts could not be committed", slog.Any("err", err),
		slog.String("cure", c.client.cfg.cure(err)))
	if transport.Temporary(err) {
		wake.Up(c.resetResolved) // no backoff: the attempt already lasted a whole timeout
	}
}

// offsetRenewal is the state of commitInBackground for offsets that expire although the consumer runs. That happens if
// the consumer is not a member of its group, and always before Kafka 2.1.
type offsetRenewal struct {
	due      <-chan time.Time
	seen     map[TopicPartition]CommittedOffset // what the group had last time; nil: unknown
	failures int                                // in a row
	// succeeded is the start of the last successful renewal, or else of the consumer.
	succeeded time.Time
}

// renewalPeriod returns the time between two renewals of offsets that the coordinator keeps for retention.
func renewalPeriod(retention time.Duration) time.Duration {
	return min(max(retention/renewalsPerRetention, renewalMin), renewalMax)
}

// keepsFor returns for how long the coordinator keeps an offset or a TransactionalID that is not renewed.
func (k *groupClient) keepsFor() time.Duration {
	return cmp.Or(time.Duration(k.retention.Load()), retentionAssumed)
}

// lapsed reports whether renewals have stopped for so long that an offset may have expired. It allows for one more
// period, because the last renewal skipped recently committed offsets. Round(0) selects the wall clock, by which
// offsets expire also while this machine sleeps.
func (r *offsetRenewal) lapsed(retention time.Duration) bool {
	return time.Since(r.succeeded.Round(0)) >= retention-renewalPeriod(retention)
}

// renew keeps the offsets of the consumer's partitions from expiring, and sets when to do so again.
func (c *Consumer) renew(r *offsetRenewal) {
	coordinator := &c.group.coordinator
	r.due = nil
	if len(c.cfg.Partitions) == 0 && !coordinator.expiresOffsets.Load() {
		return
	}

	ctx, cancel := c.client.running().WithTimeout(c.ctx, c.client.cfg.RequestTimeout)
	defer cancel()
	began := time.Now()
	seen, err := c.recommit(ctx, r)
	if err == nil {
		r.succeeded = began
	}

	wait := renewalPeriod(coordinator.keepsFor())
	r.seen = seen
	if err == nil || isRebalanceError(err) || c.untilClose.Err() != nil {
		r.failures = 0
		r.due = time.After(wait)
		return
	}

	r.failures++
	if r.failures == 1 {
		c.client.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, "mq consumer: the group's offsets could not be renewed, and may expire", slog.Any("err", err),
			slog.String("cure", c.client.cfg.cure(err)))
	}
	if transport.Temporary(err) && !errors.Is(err, ErrUnknownTopicOrPartition) {
		wait = min(wait, c.client.longBackoff(r.failures))
	}
	r.due = time.After(wait)
}

// recommit commits the group's stored offsets again, and returns them. It takes the offsets from the coordinator so as
// not to undo a commit that the consumer knows nothing of: a successor's, an administrator's, or its own with an
// unknown outcome. It skips offsets that differ from r.seen, which are recent. It restores a missing offset only if the
// offset may have expired; otherwise somebody has deleted it.
func (c *Consumer) recommit(ctx context.Context, r *offsetRenewal) (map[TopicPartition]CommittedOffset, error) {
	select {
	case <-c.commitLock:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	defer func() { c.commitLock <- struct{}{} }()

	generation, member := c.group.membership() // before the offsets, as in commit
	partitions := c.committedPartitions()
	if len(partitions) == 0 {
		return nil, nil
	}

	// Close ends the fetch, which waits for open transactions, but not the commit, which could then arrive late.
	fetching, cancel := c.client.running().WithTimeout(c.untilClose, c.client.cfg.RequestTimeout)
	defer cancel()
	stored, ids, err := c.fetchCommitted(fetching, partitions)
	if err != nil {
		return nil, err
	}

	var renewed, restored []commitItem
	lapsed := r.lapsed(c.group.coordinator.keepsFor())
	c.mu.Lock()
	for _, tp := range partitions {
		pp := c.mu.partitions[tp]
		if pp == nil || !ids.match(pp) {
			continue
		}
		o, ok := stored[tp]
		pp.commitDeleted = !ok && (pp.commitDeleted || !lapsed)
		switch {
		case ok && (r.seen == nil || o == r.seen[tp]):
			item := pp.commitItemLocked(o)
			item.renews = true
			renewed = append(renewed, item)
		case !ok && !pp.commitDeleted && pp.committed.Offset >= 0:
			restored = append(restored, pp.commitItemLocked(pp.committed))
		}
	}
	c.mu.Unlock()

	for _, items := range [][]commitItem{renewed, restored} {
		if err := c.sendCommits(ctx, generation, member, items, func(commitItem) {}); err != nil {
			return nil, err
		}
	}
	return stored, nil
}

// committedPartitions returns the partitions that began at a committed offset or have committed one, sorted.
func (c *Consumer) committedPartitions() (partitions []TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for tp, pp := range c.mu.partitions {
		if pp.committed.Offset >= 0 {
			partitions = append(partitions, tp)
		}
	}
	slices.SortFunc(partitions, compareTopicPartitions)
	return partitions
}

// isRebalanceError reports whether a commit failed because of a rebalance, which is not worth reporting.
func isRebalanceError(err error) bool {
	return errors.Is(err, ErrIllegalGeneration) || errors.Is(err, ErrUnknownMemberID) || errors.Is(err, ErrRebalanceInProgress)
}

// commit sends the offsets to the coordinator as the given member.
func (g *consumerGroup) commit(ctx context.Context, generation int32, member string, items []commitItem) error {
	build := func(items []commitItem, byID bool) kmsg.Request {
		return g.commitRequest(generation, member, items, byID)
	}
	for failures := 1; ; failures++ {
		err := g.coordinator.retry(ctx, func() error { return g.coordinator.commitOnce(ctx, items, true, build) })
		if errors.Is(err, ErrStaleMemberEpoch) { // the heartbeat response with the next epoch has come, or soon will
			if err := g.consumer.client.sleep(ctx, g.consumer.client.backoff(failures)); err != nil {
				return err
			}
			generation, _ = g.membership()
			if generation >= 0 && g.consumer.stillHas(items) {
				continue
			}
		}
		return asRebalanceError(err)
	}
}

// asRebalanceError gives the errors of the consumer protocol the code that Commit promises under either protocol.
func asRebalanceError(err error) error {
	if errors.Is(err, ErrStaleMemberEpoch) || errors.Is(err, ErrGroupIDNotFound) {
		return fmt.Errorf("%w: %w", ErrIllegalGeneration, err)
	}
	return err
}

func (g *consumerGroup) commitRequest(generation int32, member string, items []commitItem, byID bool) kmsg.Request {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = g.consumer.cfg.Group
	req.Generation = generation
	req.MemberID = member
	if id := g.consumer.cfg.InstanceID; id != "" && req.Generation >= 0 {
		req.InstanceID = &id
	}

	for i, it := range items {
		if i == 0 || it.topic() != items[i-1].topic() {
			req.Topics = append(req.Topics, kmsg.OffsetCommitRequestTopic{Topic: it.tp.Topic, TopicID: it.topicID})
		}
		part := kmsg.NewOffsetCommitRequestTopicPartition()
		part.Partition = it.tp.Partition
		part.Offset = it.o.Offset
		part.LeaderEpoch = it.o.LeaderEpoch
		part.Metadata = &it.o.Metadata
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, part)
	}

	if items[0].renews {
		req.UnknownTags.Set(wire.OffsetRenewalTag, []byte{1})
	}
	if byID {
		req.SetVersion(offsetCommitVersionByID)
	} else if g.incremental.Load() != nil {
		req.SetVersion(offsetCommitVersionKIP848)
	}
	return req
}

// offsetCommitVersionKIP848 is the first version of OffsetCommit for members of the consumer protocol.
const offsetCommitVersionKIP848 = 9

// stillHas reports whether the consumer is running and has had the items' partitions ever since the commit began.
func (c *Consumer) stillHas(items []commitItem) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ctx.Err() == nil && !slices.ContainsFunc(items, func(it commitItem) bool { return c.mu.partitions[it.tp] != it.pp })
}
