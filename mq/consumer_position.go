package mq

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

// This file decides at which offset a consumer reads a partition: at a configured offset, at the group's committed one,
// or by a "reset" to the log's start or end (AutoOffsetReset). The partition's leader resolves a reset. After a change
// of leader, the consumer also checks that the new log still has what was fetched.
//
// The offset that a reset finds is committed at once, before any other offset. Otherwise a restart or a rebalance would
// resolve "latest" again and skip the records written meanwhile.

var noOffset = CommittedOffset{Offset: -1, LeaderEpoch: -1}

// firstSeenTopic is a topic's state when the consumer first saw it.
type firstSeenTopic struct {
	id         [16]byte // if known
	partitions int      // partitions from this number on were created later; 0: all were
}

// noteTopicsLocked records which partitions the topics began with. All partitions of a missing or recreated topic count
// as new. If viewIsOld is set, the view predates the consumer and may lack an existing topic, so missing topics are not
// recorded.
func (c *Consumer) noteTopicsLocked(v *transport.View, viewIsOld bool) {
	for _, topic := range c.cfg.Topics {
		tv := v.Topics.Get(topic)
		if tv == nil {
			continue
		}
		knownMissing := !viewIsOld && Error(tv.ErrorCode) == ErrUnknownTopicOrPartition
		if tv.ErrorCode != 0 && !knownMissing {
			continue
		}

		firstSeen, known := c.mu.firstSeenTopics[topic]
		switch {
		case !known:
			if tv.ErrorCode != 0 {
				loglimit.IfSet(c.client.cfg.Logger).Warn(unknownTopicText, "topic", topic,
					"cure", cureOfCode(ErrUnknownTopicOrPartition))
			}
			c.mu.firstSeenTopics[topic] = firstSeenTopic{tv.ID, len(tv.Partitions)}
		case len(tv.Partitions) == 0 || tv.ID == firstSeen.id:
		case firstSeen.id == [16]byte{}: // the topic exists by now, or the cluster has begun to report ids
			c.mu.firstSeenTopics[topic] = firstSeenTopic{tv.ID, firstSeen.partitions}
		default:
			c.mu.firstSeenTopics[topic] = firstSeenTopic{id: tv.ID}
		}
	}
}

// resetOffsetLocked returns where a partition without a committed offset starts.
func (c *Consumer) resetOffsetLocked(tp TopicPartition) int64 {
	firstSeen, known := c.mu.firstSeenTopics[tp.Topic]
	if c.cfg.AutoOffsetReset == ResetLatest && (!known || int(tp.Partition) < firstSeen.partitions) {
		return OffsetLatest
	}
	return OffsetEarliest
}

// setStartOffsetLocked sets where a new partition starts.
func (c *Consumer) setStartOffsetLocked(pp *consumerPartition, offsets map[TopicPartition]int64, committed map[TopicPartition]CommittedOffset) {
	pp.consumedOffset.Store(-1)
	pp.yieldedEpoch.Store(-1)
	former := c.mu.revokedWithReset[pp.tp]
	delete(c.mu.revokedWithReset, pp.tp)
	o, ok := committed[pp.tp]
	given, explicit := offsets[pp.tp]
	switch {
	case explicit && given != OffsetCommitted:
		pp.fetchOffset = given
		pp.consumedOffset.Store(given)
	case ok:
		pp.committed = o
		pp.fetchOffset = o.Offset
		pp.fetchedEpoch = o.LeaderEpoch
		pp.consumedOffset.Store(o.Offset)
		pp.yieldedEpoch.Store(o.LeaderEpoch)
	case former != nil && !differentTopics(former.topicID, pp.topicID): // its start was never committed
		pp.topicID = cmp.Or(pp.topicID, former.topicID)
		pp.commitNextReset = true
		c.setResolvedOffsetLocked(pp, former.uncommittedReset)
	case c.cfg.AutoOffsetReset == ResetNone:
		pp.fetchOffset = OffsetCommitted
		pp.needsSeek = true // unless OnAssigned seeks
	default:
		pp.fetchOffset = c.resetOffsetLocked(pp.tp)
		pp.commitNextReset = true
	}
	pp.position.Store(pp.fetchOffset)
	pp.txnRewindOffset = pp.fetchOffset
}

// setResolvedOffsetLocked makes the partition continue at an offset that was looked up. Earlier records count as
// consumed.
func (c *Consumer) setResolvedOffsetLocked(pp *consumerPartition, o CommittedOffset) {
	pp.fetchOffset = o.Offset
	pp.fetchedEpoch = o.LeaderEpoch
	pp.needsTruncationCheck = false
	pp.position.CompareAndSwap(OffsetEarliest, o.Offset)
	pp.position.CompareAndSwap(OffsetLatest, o.Offset)
	pp.yieldedEpoch.Store(o.LeaderEpoch)
	c.setConsumedLocked(pp, o.Offset)
	if pp.txnRewindOffset < 0 {
		pp.txnRewindOffset = o.Offset
	}
	if pp.commitNextReset {
		pp.commitNextReset = false
		pp.uncommittedReset = o
		wake.Up(c.resetResolved)
	}
}

// resolveOffsets resolves OffsetEarliest and OffsetLatest for the broker's partitions, and after a leader change checks
// that the new leader has the records fetched so far. It returns false if there was nothing to do.
func (f *consumerFetcher) resolveOffsets() bool {
	c := f.consumer
	var unresolved, validate []fetchItem
	epochs := make(map[*consumerPartition]int32)
	now := time.Now()
	c.mu.Lock()
	for _, pp := range c.mu.partitions {
		suspended := pp.paused || pp.needsSeek || pp.revoked.Load()
		if pp.leader != f.broker || suspended || now.Before(pp.backoffUntil) {
			continue
		}
		switch {
		case pp.fetchOffset == OffsetEarliest || pp.fetchOffset == OffsetLatest:
			unresolved = append(unresolved, fetchItem{pp, pp.seekCount, pp.fetchOffset})
		case pp.needsTruncationCheck && pp.fetchOffset >= 0 && pp.fetchedEpoch >= 0:
			validate = append(validate, fetchItem{pp, pp.seekCount, pp.fetchOffset})
			epochs[pp] = pp.fetchedEpoch
		case pp.needsTruncationCheck:
			pp.needsTruncationCheck = false
		}
	}
	c.mu.Unlock()
	if len(unresolved)+len(validate) == 0 {
		return false
	}

	sortByPartition(unresolved)
	sortByPartition(validate)
	var err error
	if len(unresolved) > 0 {
		err = f.listOffsets(unresolved)
	}
	if err == nil && len(validate) > 0 {
		err = f.validate(validate, epochs)
	}
	if err != nil {
		c.mu.Lock()
		for _, it := range slices.Concat(unresolved, validate) {
			c.backOffAndLogLocked(it.pp, err)
		}
		c.mu.Unlock()
		c.client.cluster.RefreshSoon()
	}
	return true
}

// listOffsets asks for the earliest or latest offsets.
func (f *consumerFetcher) listOffsets(items []fetchItem) error {
	c := f.consumer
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
				c.setResolvedOffsetLocked(pp, CommittedOffset{Offset: part.Offset, LeaderEpoch: part.LeaderEpoch})
			}
		}
	}
	return nil
}

// validate asks where the leader's log ends for the epoch of the last record before the position (KIP-320).
func (f *consumerFetcher) validate(items []fetchItem, epochs map[*consumerPartition]int32) error {
	c := f.consumer
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	for _, it := range items {
		i := len(req.Topics) - 1
		if i < 0 || req.Topics[i].Topic != it.pp.tp.Topic {
			req.Topics = append(req.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: it.pp.tp.Topic})
			i++
		}
		rp := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		rp.Partition = it.pp.tp.Partition
		rp.LeaderEpoch = epochs[it.pp]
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
			it.pp.needsTruncationCheck = false
		}
		return nil
	}

	for _, t := range resp.(*kmsg.OffsetForLeaderEpochResponse).Topics {
		for _, part := range t.Partitions {
			if pp := f.partitionOfLocked(items, t.Topic, part.Partition, part.ErrorCode); pp != nil {
				pp.needsTruncationCheck = false
				if part.EndOffset >= 0 { // else the leader has no epochs that old: there is nothing to compare
					c.handleTruncationLocked(pp, part.EndOffset)
				}
			}
		}
	}
	return nil
}

// partitionOfLocked returns the partition that a response names. It returns nil if the partition has moved since the
// request, or if code is an error, after which the partition backs off.
func (f *consumerFetcher) partitionOfLocked(items []fetchItem, topic string, partition int32, code int16) *consumerPartition {
	pp := f.unchangedPartitionLocked(items, topic, partition)
	if pp == nil {
		return nil
	}
	if err := Error(code); err != 0 {
		f.consumer.backOffAndLogLocked(pp, err)
		if !err.Retriable() {
			f.consumer.queueErrorLocked(&OpError{Op: "find an offset of", Subject: pp.tp.String(), Err: err})
		}
		f.consumer.client.cluster.RefreshSoon(topic)
		return nil
	}
	pp.failures = 0
	return pp
}
