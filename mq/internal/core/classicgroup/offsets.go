package classicgroup

import (
	"cmp"
	"slices"
)

// TopicPartition names a partition.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// compare orders partitions by topic, then number.
func (a TopicPartition) compare(b TopicPartition) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

// Offset is a committed offset.
type Offset struct {
	// Offset is the next offset to be consumed.
	Offset int64
	// LeaderEpoch of the last consumed record, -1 if unknown.
	LeaderEpoch int32
	// Metadata is the client's own text.
	Metadata string
	// CommitTime in milliseconds.
	CommitTime int64
	// ExpireTime is an expiry date in milliseconds, which clients before Kafka 2.1 can request. If it is 0, the
	// retention decides.
	ExpireTime int64
	// TopicID is the id of the topic that the offset belongs to (R28). It is zero if the offset was committed while a
	// broker of an earlier release ran; such an offset belongs to whichever topic has the name.
	TopicID [16]byte
	// ByName means that TopicID comes from the coordinator's metadata, because the client gave only a name.
	ByName bool
	// GraceStart is when the offset's grace period began, in milliseconds, or 0. A starting coordinator postpones the
	// expiry of offsets, since their consumers may have been switched off with it. The date is stored so that not every
	// restart begins a new period.
	GraceStart int64
}

// Offsets holds the committed offsets of one group. The zero value is empty. A commit becomes visible when its record
// is replicated, in the order of the log: Set is called with the record's own offset, and an older record never
// replaces a newer.
type Offsets struct {
	byPartition map[TopicPartition]committed
}

// committed is an offset with the place of its record in the log.
type committed struct {
	Offset
	recordOffset int64
}

// Set makes a commit visible. at is the position of its record in __consumer_offsets.
func (o *Offsets) Set(tp TopicPartition, v Offset, at int64) {
	if o.byPartition == nil {
		o.byPartition = make(map[TopicPartition]committed)
	}
	if old, ok := o.byPartition[tp]; ok && old.recordOffset > at {
		return
	}
	o.byPartition[tp] = committed{v, at}
}

// Delete forgets a commit; at is the tombstone's offset.
func (o *Offsets) Delete(tp TopicPartition, at int64) {
	if old, ok := o.byPartition[tp]; ok && old.recordOffset <= at {
		delete(o.byPartition, tp)
	}
}

// Lookup returns the offset committed for a partition.
func (o *Offsets) Lookup(tp TopicPartition) (Offset, bool) {
	v, ok := o.byPartition[tp]
	return v.Offset, ok
}

// Len is how many partitions have a committed offset.
func (o *Offsets) Len() int { return len(o.byPartition) }

// Partitions returns the partitions with a committed offset, by topic and number.
func (o *Offsets) Partitions() []TopicPartition {
	out := make([]TopicPartition, 0, len(o.byPartition))
	for tp := range o.byPartition {
		out = append(out, tp)
	}
	slices.SortFunc(out, TopicPartition.compare)
	return out
}
