package restore

import (
	"maps"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Coordinators remove a topic's offsets a moment after its deletion, and a backup may fall in between. The restored
// brokers would never hear of that deletion, so the restore removes those offsets. It must not remove any other.
//  1. offsetScan collects the candidates: offsets whose topic is gone, or was created after the commit.
//  2. Once the ends of all logs are known, deleteStaleOffsets appends a tombstone for each that is provably stale.

// committedOffset is a group's offset in a partition, with the time of its commit.
type committedOffset struct {
	classicgroup.TopicPartition
	offset, time int64
}

// staleCandidates holds the committed offsets that may belong to a deleted topic, by record key. In a set of updates,
// nil stands for a record that is no candidate, and that cancels the earlier candidate of its key.
type staleCandidates map[string]*committedOffset

// isDeleted reports whether an offset's partition is deleted.
func (c *Catalog) isDeleted(p *committedOffset) bool {
	t := c.Topics[p.Topic]
	return t == nil || c.deleting[p.Topic] || int(p.Partition) >= len(t.Replicas)
}

// offsetScan finds the candidates in a partition of __consumer_offsets. It is nil for other topics.
type offsetScan struct {
	catalog   *Catalog
	committed staleCandidates
	// open has the updates of each open transaction, by producer id.
	open map[int64]staleCandidates
}

func newOffsetScan(topic string, c *Catalog) *offsetScan {
	if topic != topicname.Offsets {
		return nil
	}
	return &offsetScan{catalog: c, committed: staleCandidates{}, open: map[int64]staleCandidates{}}
}

// scan scans the next batches of the log. Like a coordinator, it skips a batch whose records it cannot read.
func (s *offsetScan) scan(batches []byte, start int64) error {
	if s == nil {
		return nil
	}
	_, err := codec.EachBatch(batches, start, func(h *batch.Header, b []byte) error {
		if h.IsControl() {
			if m, err := batch.ParseMarker(*h, b); err == nil && m.Type == batch.Commit {
				s.commit(s.open[h.ProducerID])
			}
			delete(s.open, h.ProducerID)
		}
		_ = codec.Records(h, b, start, func(_ int64, key, value []byte) { s.record(h, key, value) })
		return nil
	})
	return err
}

// record handles one record. Within a transaction it takes effect only at the commit marker.
func (s *offsetScan) record(h *batch.Header, key, value []byte) {
	k, err := classicgroup.ParseKey(key)
	if err != nil || !k.IsOffset {
		return
	}
	candidate := s.candidate(k.TopicPartition, value)
	if h.IsTransactional() {
		if s.open[h.ProducerID] == nil {
			s.open[h.ProducerID] = staleCandidates{}
		}
		s.open[h.ProducerID][string(key)] = candidate
		return
	}
	s.commit(staleCandidates{string(key): candidate})
	for _, earlier := range s.open { // the later record counts, whenever the transaction commits
		delete(earlier, string(key))
	}
}

// candidate returns the offset in a record's value if that may belong to a deleted topic, and otherwise nil.
func (s *offsetScan) candidate(partition classicgroup.TopicPartition, value []byte) *committedOffset {
	stored, err := classicgroup.ParseOffsetValue(value)
	if value == nil || err != nil {
		return nil
	}
	offset := &committedOffset{partition, stored.Offset, stored.CommitTime}
	if s.catalog.isDeleted(offset) {
		return offset
	}

	// The topic may have been deleted and created again. Given a topic id, the coordinator notices that itself.
	lacksID := stored.TopicID == [16]byte{}
	if lacksID && offset.time < s.catalog.Topics[offset.Topic].created {
		return offset
	}
	return nil
}

// commit applies a set of updates to the candidates.
func (s *offsetScan) commit(offsets staleCandidates) {
	for key, p := range offsets {
		s.committed[key] = p
		if p == nil {
			delete(s.committed, key)
		}
	}
}

// staleCandidates returns the candidates at the end of the log. An open transaction may still commit, if its
// coordinator has decided so. Its candidates are therefore included. Keys for which it has a valid offset are excluded,
// because a tombstone would delete that offset too.
func (s *offsetScan) staleCandidates() staleCandidates {
	if s == nil {
		return nil
	}
	hasValidOffset := map[string]bool{}
	for _, offsets := range s.open {
		for key, p := range offsets {
			if p == nil {
				hasValidOffset[key] = true
			} else if old := s.committed[key]; old == nil || old.offset < p.offset {
				s.committed[key] = p
			}
		}
	}
	maps.DeleteFunc(s.committed, func(key string, _ *committedOffset) bool { return hasValidOffset[key] })
	return s.committed
}

// deleteStaleOffsets appends tombstones for the candidates that belong to deleted topics. It needs the ends of all
// logs. A commit time before the topic's creation is no proof, since the two times come from different clocks. So the
// offset must also lie beyond the log's end, or an earlier topic of that name must have left the znode that records its
// deletion.
func (w *restorer) deleteStaleOffsets(s *Section, found staleCandidates) error {
	tombstones := map[string][]byte{}
	for key, p := range found {
		if w.catalog.isDeleted(p) || w.catalog.tombstoned[p.Topic] || p.offset > w.catalog.Topics[p.Topic].logEnds[p.Partition] {
			tombstones[key] = nil
		}
	}
	return w.withLogs(s, func(logs *logSet) error { return logs.appendRecords(w.header.Time.UnixMilli(), tombstones) })
}
