package partition

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// markerBytes is the size of every transaction marker that a broker writes.
var markerBytes = len(batch.AppendMarker(nil, batch.NewSpec(), batch.Marker{}))

// salvageScan follows the intact batches of a damaged log, and the gaps between them.
//
// A gap within the log stays empty, as those of compaction do. One at either end gets a batch without records, so that
// the log starts and ends where it did.
type salvageScan struct {
	logStart   int64
	checkpoint *state // nil if there is none
	findings   []wal.Finding

	batches        int
	last           batch.Header // if there are batches
	gap            gap          // since the last batch
	gaps           []gap        // those that are over
	newBatches     map[int64][]byte
	drop           map[uint64]bool
	openTxns       map[int64]*salvagedTxn // by producer
	missingMarkers []missingMarker
	aborted        []Range
}

// gap is a run of lost batches. Until it is over, End is the least end that it can have.
type gap struct {
	Range
	found         bool
	mayHaveMarker bool  // a marker may be among the batches
	unbounded     bool  // the end of its last batch is not known
	epoch         int32 // the leader epoch and the time for batches that are put there
	timestamp     int64
}

func newSalvageScan(logStart int64, checkpoint *state) *salvageScan {
	return &salvageScan{
		logStart: logStart, checkpoint: checkpoint,
		newBatches: map[int64][]byte{}, drop: map[uint64]bool{}, openTxns: map[int64]*salvagedTxn{},
	}
}

// parse returns a batch's header, and its marker if it is one. It fails unless the batch can follow those so far.
func (s *salvageScan) parse(rec wal.Record) (h batch.Header, m batch.Marker, err error) {
	if h, err = RecordHeader(rec); err == nil {
		err = h.VerifyCRC(rec.Payload)
	}
	if err == nil && h.IsControl() {
		m, err = batch.ParseMarker(h, rec.Payload)
	}
	outOfOrder := s.batches > 0 && (h.BaseOffset < s.last.NextOffset() || h.LeaderEpoch < s.last.LeaderEpoch)
	if err == nil && outOfOrder {
		err = fmt.Errorf("leader epoch %d follows offset %d of epoch %d", h.LeaderEpoch, s.last.LastOffset(), s.last.LeaderEpoch)
	}
	return h, m, err
}

// addIntact takes a record whose checksum in the wal is correct. If it is no valid batch, it counts as lost.
func (s *salvageScan) addIntact(rec wal.Record) error {
	h, m, err := s.parse(rec)
	if err != nil {
		s.findings = append(s.findings, wal.Finding{Severity: wal.Corrupt, Text: fmt.Sprintf("the batch of offset %d: %v", rec.Key, err)})
		s.drop[rec.Key] = true
		return s.addLost(wal.Loss{First: rec.Key, Last: rec.Key})
	}
	s.take(&h, m)
	return nil
}

// take adds an intact batch, with its marker m if it is one.
func (s *salvageScan) take(h *batch.Header, m batch.Marker) {
	if s.batches == 0 {
		s.last = *h // a gap at the start takes its epoch and time from this batch
	}
	s.closeGap(h.BaseOffset)
	s.followTxn(h, m)
	s.last = *h
	s.batches++
}

// addLost adds damaged records to the current gap.
func (s *salvageScan) addLost(l wal.Loss) error {
	h, m, err := s.parse(wal.Record{Key: l.First, Payload: l.Likely})
	if err == nil && h.IsControl() { // a marker is so short and regular that its one-byte correction can be trusted
		s.newBatches[h.BaseOffset] = slices.Clone(l.Likely)
		s.take(&h, m)
		return nil
	}

	g := &s.gap
	if !g.found {
		g.found = true
		g.From = int64(l.First)
		if s.batches > 0 {
			g.From = max(g.From, s.last.NextOffset())
		}
	}
	mayBeMarker := err != nil && (l.Payload == nil || len(l.Payload) == markerBytes)
	g.mayHaveMarker = g.mayHaveMarker || mayBeMarker
	if err != nil { // a header that agrees with itself and with the wal is probably not where the damage is
		if h, err = RecordHeader(wal.Record{Key: l.First, Payload: l.Payload}); err == nil && h.Count != h.LastOffsetDelta+1 {
			err = ErrCorrupt
		}
	}

	g.End = int64(l.Last) + 1
	g.unbounded = err != nil
	if err == nil {
		g.End = h.NextOffset()
	}
	return nil
}

// closeGap ends the gap, if there is one, at an offset.
func (s *salvageScan) closeGap(end int64) {
	g := s.gap
	s.gap = gap{}
	if !g.found || g.From >= end {
		return
	}
	g.End = end
	g.epoch = s.last.LeaderEpoch
	g.timestamp = s.last.MaxTimestamp
	s.gaps = append(s.gaps, g)
	if start := max(g.From, s.logStart); s.batches == 0 && start < end {
		s.newBatches[start] = emptyBatch(start, g.epoch, g.timestamp)
	}
	for _, t := range s.openTxns {
		if g.mayHaveMarker {
			t.lastGapEnd = end
		}
	}
}

// intactEnd returns the offset at which the intact batches end. next is the wal's next key, which counts for an empty
// log.
func (s *salvageScan) intactEnd(next int64) int64 {
	switch {
	case s.batches > 0:
		return max(s.logStart, s.last.NextOffset())
	case s.gap.found:
		return max(s.logStart, s.gap.From)
	}
	return max(s.logStart, next)
}

// finish puts the outcome into a plan. The log has had records below end.
func (s *salvageScan) finish(plan *Salvage, reached, end int64) {
	if s.batches == 0 {
		s.last.MaxTimestamp = time.Now().UnixMilli()
		if s.checkpoint != nil {
			s.last.LeaderEpoch = max(s.checkpoint.lastEpoch, 0)
		}
	}

	if end > max(reached, s.gap.End) || plan.Unbounded { // batches are gone without a trace
		s.gap.found = true
		s.gap.mayHaveMarker = true
	}
	end = max(end, reached, s.gap.End)
	s.gap.From = reached
	s.closeGap(end)

	for _, id := range slices.Sorted(maps.Keys(s.openTxns)) {
		if plan.Unbounded {
			s.openTxns[id].lastGapEnd = end + 1
		}
		s.needsMarker(s.openTxns[id], nil, batch.Marker{})
	}

	plan.End = s.placeMarkers(plan, end)
	if plan.End > reached && s.newBatches[plan.End-1] == nil {
		s.newBatches[end-1] = emptyBatch(end-1, s.last.LeaderEpoch, s.last.MaxTimestamp)
	}

	for _, g := range s.gaps {
		plan.Lost = append(plan.Lost, g.Range)
	}
	for offset, b := range s.newBatches {
		plan.newBatches = append(plan.newBatches, wal.Record{Key: uint64(offset), Payload: b})
	}
	slices.SortFunc(plan.newBatches, func(a, b wal.Record) int { return cmp.Compare(a.Key, b.Key) })
	plan.Aborted = append(plan.Aborted, s.aborted...)
	plan.drop = s.drop
	plan.changed = plan.changed || len(plan.Lost)+len(s.missingMarkers)+len(s.drop) > 0
}

// emptyBatch returns a batch of one offset without a record, like those that compaction leaves.
func emptyBatch(offset int64, epoch int32, timestamp int64) []byte {
	return batch.AppendReduced(nil, batch.Header{
		BaseOffset: offset, LeaderEpoch: epoch, BaseTimestamp: timestamp, MaxTimestamp: timestamp,
		ProducerID: batch.NoProducerID, ProducerEpoch: batch.NoProducerEpoch, BaseSequence: batch.NoSequence,
	}, nil, batch.None, 0, timestamp)
}
