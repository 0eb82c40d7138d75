package mq

import (
	"log/slog"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// Where partitions start. The rule is that a position counts from when it is known: what a reset found is committed at once, before anything
// else can be, so that neither a restart nor a rebalance makes somebody look for "latest" anew and skip what was written meanwhile.

// noOffset is no offset.
var noOffset = CommittedOffset{Offset: -1, LeaderEpoch: -1}

// topicBegin is what a topic was when the consumer first saw it.
type topicBegin struct {
	id         [16]byte // if known
	partitions int      // those from here on are new; 0: all are
}

// noteTopicsLocked takes note of the topics' first partitions. A topic that is not there yet will be new, and so is one that replaces another;
// but an old view may lack one that was created before the consumer began.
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
		case was.id == [16]byte{}: // it is there by now, or the cluster has learned to say ids
			c.mu.topics[topic] = topicBegin{tv.ID, was.partitions}
		default:
			c.mu.topics[topic] = topicBegin{id: tv.ID}
		}
	}
}

// resetToLocked is where a partition starts that has no offset.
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
	case former != nil: // the group could not be told; if the topic is another by now, followLocked will notice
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

// beginLocked makes the partition go on at an offset that was asked for: what is before it counts as consumed.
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
		signal(c.found)
	}
}
