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

// staleCandidates holds the committed offsets that may belong to a deleted topic, by record key.
type staleCandidates map[string]*committedOffset

// candidateUpdates holds changes to staleCandidates. A nil value removes the candidate of its key, because the newer
// record is a valid offset, a tombstone or unreadable.
type candidateUpdates map[string]*committedOffset

// isDeleted reports whether an offset's partition is deleted.
func (c *Catalog) isDeleted(p *committedOffset) bool {
	t := c.Topics[p.Topic]
	return t == nil || c.deleting[p.Topic] || int(p.Partition) >= len(t.Replicas)
}

// offsetScan finds the candidates in a partition of __consumer_offsets. It is nil for other topics.
type offsetScan struct {
	catalog    *Catalog
	candidates staleCandidates
	openTxns   map[int64]candidateUpdates // by producer id
}

func newOffsetScan(topic string, c *Catalog) *offsetScan {
	if topic != topicname.Offsets {
		return nil
	}
	return &offsetScan{catalog: c, candidates: staleCandidates{}, openTxns: map[int64]candidateUpdates{}}
}

// scan scans the next batches of the log. Like a coordinator, it skips a batch whose records it cannot read.
func (s *offsetScan) scan(batches []byte, start int64) error {
	if s == nil {
		return nil
	}
	_, err := codec.EachBatch(batches, start, func(h *batch.Header, b []byte) error {
		if h.IsControl() {
			if m, err := batch.ParseMarker(*h, b); err == nil && m.Type == batch.Commit {
				s.apply(s.openTxns[h.ProducerID])
			}
			delete(s.openTxns, h.ProducerID)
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
	candidate := s.parseCandidate(k.TopicPartition, value)
	if h.IsTransactional() {
		if s.openTxns[h.ProducerID] == nil {
			s.openTxns[h.ProducerID] = candidateUpdates{}
		}
		s.openTxns[h.ProducerID][string(key)] = candidate
		return
	}
	s.apply(candidateUpdates{string(key): candidate})
	for _, earlier := range s.openTxns { // the later record counts, whenever the transaction commits
		delete(earlier, string(key))
	}
}

// parseCandidate returns the offset in a record's value if that may belong to a deleted topic, and otherwise nil.
func (s *offsetScan) parseCandidate(partition classicgroup.TopicPartition, value []byte) *committedOffset {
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

func (s *offsetScan) apply(updates candidateUpdates) {
	for key, candidate := range updates {
		if candidate == nil {
			delete(s.candidates, key)
		} else {
			s.candidates[key] = candidate
		}
	}
}

// finish returns the candidates at the end of the log. An open transaction may still commit, if its coordinator has
// decided so. Its candidates are therefore included; of several for one key, the highest offset counts. Keys for which
// it has a valid offset are excluded, because a tombstone would delete that offset too.
func (s *offsetScan) finish() staleCandidates {
	if s == nil {
		return nil
	}
	hasValidOffset := map[string]bool{}
	for _, updates := range s.openTxns {
		for key, p := range updates {
			if p == nil {
				hasValidOffset[key] = true
			} else if old := s.candidates[key]; old == nil || old.offset < p.offset {
				s.candidates[key] = p
			}
		}
	}
	maps.DeleteFunc(s.candidates, func(key string, _ *committedOffset) bool { return hasValidOffset[key] })
	return s.candidates
}

// isProvablyStale reports whether a candidate belongs to a deleted topic. It needs the ends of all logs.
func (c *Catalog) isProvablyStale(p *committedOffset) bool {
	if c.isDeleted(p) {
		return true
	}
	// The commit is older than the topic. That alone is no proof, since the two times come from different clocks.
	nameWasDeleted := c.tombstoned[p.Topic]
	beyondLogEnd := p.offset > c.Topics[p.Topic].logEnds[p.Partition]
	return nameWasDeleted || beyondLogEnd
}

// deleteStaleOffsets appends tombstones for the candidates that belong to deleted topics.
func (w *restorer) deleteStaleOffsets(s *Section, found staleCandidates) error {
	tombstones := map[string][]byte{}
	for key, p := range found {
		if w.catalog.isProvablyStale(p) {
			tombstones[key] = nil
		}
	}
	return w.withLogs(s, func(logs *logSet) error { return logs.appendRecords(w.header.Time.UnixMilli(), tombstones) })
}
