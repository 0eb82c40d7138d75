package restore

import (
	"maps"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// Coordinators remove a topic's offsets a moment after its deletion, and a cut may fall in between. The restored
// brokers would never hear of that deletion, so the restore removes the offsets.

// position is a committed offset.
type position struct {
	classicgroup.TopicPartition
	offset, time int64
}

// suspects holds the committed offsets that may belong to a deleted topic, by record key.
type suspects map[string]*position

// gone reports whether a position's partition is deleted.
func (c *Catalog) gone(p *position) bool {
	t := c.Topics[p.Topic]
	return t == nil || c.deleting[p.Topic] || int(p.Partition) >= len(t.Replicas)
}

// offsetScan finds the suspects in a partition of the groups' offsets. It is nil for other topics.
type offsetScan struct {
	catalog   *Catalog
	committed suspects
	// open has the offsets of each producer's open transaction. Those that are no suspects are nil.
	open map[int64]suspects
}

func newOffsetScan(topic string, c *Catalog) *offsetScan {
	if topic != backend.OffsetsTopic {
		return nil
	}
	return &offsetScan{catalog: c, committed: suspects{}, open: map[int64]suspects{}}
}

// see scans the next batches of the log. Like a coordinator, it skips a batch whose records it cannot read.
func (s *offsetScan) see(batches []byte, start int64) error {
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

func (s *offsetScan) record(h *batch.Header, key, value []byte) {
	k, err := classicgroup.ParseKey(key)
	if err != nil || !k.IsOffset {
		return
	}
	var suspect *position
	if o, err := classicgroup.ParseOffsetValue(value); value != nil && err == nil {
		if p := (&position{k.TopicPartition, o.Offset, o.CommitTime}); s.catalog.gone(p) || p.time < s.catalog.Topics[p.Topic].created {
			suspect = p
		}
	}
	if h.IsTransactional() {
		if s.open[h.ProducerID] == nil {
			s.open[h.ProducerID] = suspects{}
		}
		s.open[h.ProducerID][string(key)] = suspect
		return
	}
	s.commit(suspects{string(key): suspect})
	for _, earlier := range s.open { // the later record counts, whenever the transaction commits
		delete(earlier, string(key))
	}
}

func (s *offsetScan) commit(offsets suspects) {
	for key, p := range offsets {
		s.committed[key] = p
		if p == nil {
			delete(s.committed, key)
		}
	}
}

// suspects returns the suspects at the end of the log. An open transaction may still commit, if its coordinator has
// decided so. Its suspects are therefore included. Keys for which it has a valid offset are excluded, because a
// tombstone would delete that offset too.
func (s *offsetScan) suspects() suspects {
	if s == nil {
		return nil
	}
	newer := map[string]bool{}
	for _, offsets := range s.open {
		for key, p := range offsets {
			if p == nil {
				newer[key] = true
			} else if old := s.committed[key]; old == nil || old.offset < p.offset {
				s.committed[key] = p
			}
		}
	}
	maps.DeleteFunc(s.committed, func(key string, _ *position) bool { return newer[key] })
	return s.committed
}

// forget appends tombstones for the suspects that belong to deleted topics. It needs the ends of all logs. A commit
// time before the topic's creation is no proof, since the two times come from different clocks. So the offset must also
// lie beyond the log's end, or an earlier topic of that name must have left a tombstone.
func (w *restorer) forget(s *Section, found suspects) error {
	tombstones := map[string][]byte{}
	for key, p := range found {
		if w.catalog.gone(p) || w.catalog.tombstoned[p.Topic] || p.offset > w.catalog.Topics[p.Topic].ends[p.Partition] {
			tombstones[key] = nil
		}
	}
	return w.withLogs(s, func(logs *logSet) error { return logs.appendRecords(w.header.Time.UnixMilli(), tombstones) })
}
