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

// salvageScan plans the repair of a damaged log. wal.Salvage reads the log in order, and passes each intact record to
// addIntact and each damaged stretch to addLost. Adjacent losses form a gap, which the next intact batch closes. At the
// end, finish writes the result into the plan.
//
// A gap within the log stays empty, as those of compaction do. One at either end gets a batch without records, so that
// the log starts and ends where it did.
//
// Each record of the wal is one batch, and its key is the batch's base offset. A gap may have held the marker of a
// transaction that was open there. That transaction's lastGapEnd notes this, so that the marker can be replaced.
type salvageScan struct {
	logStart   int64
	checkpoint *state // nil if there is none
	findings   []wal.Finding

	batches    int              // how many were intact so far
	last       batch.Header     // the last intact batch
	gap        gap              // the open gap, after the last intact batch
	gaps       []gap            // the closed gaps
	newBatches map[int64][]byte // the batches to insert, by offset
	drop       map[uint64]bool  // the keys of the records to remove

	// These fields follow the transactions (salvage_txns.go).
	openTxns       map[int64]*salvagedTxn // by producer
	missingMarkers []missingMarker
	aborted        []Range
}

// gap is a run of lost batches. Until it is closed, End is the least end that it can have.
type gap struct {
	Range
	found         bool  // false: nothing is lost here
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
	if h, err = RecordHeader(rec); err != nil {
		return h, m, err
	}
	if err := h.VerifyCRC(rec.Payload); err != nil {
		return h, m, err
	}
	if h.IsControl() {
		if m, err = batch.ParseMarker(h, rec.Payload); err != nil {
			return h, m, err
		}
	}
	outOfOrder := s.batches > 0 && (h.BaseOffset < s.last.NextOffset() || h.LeaderEpoch < s.last.LeaderEpoch)
	if outOfOrder {
		return h, m, fmt.Errorf("leader epoch %d follows offset %d of epoch %d", h.LeaderEpoch, s.last.LastOffset(), s.last.LeaderEpoch)
	}
	return h, m, nil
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

// addLost adds damaged records to the open gap. If one wrong byte explains the damage, l.Likely is the record with that
// byte corrected. This guess tells which offsets are lost, but is not kept as a producer's data.
func (s *salvageScan) addLost(l wal.Loss) error {
	h, m, err := s.parse(wal.Record{Key: l.First, Payload: l.Likely})
	corrected := err == nil
	if corrected && h.IsControl() { // a marker is so short and regular that its correction can be trusted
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
	if corrected {
		g.End = h.NextOffset()
		g.unbounded = false
		return nil
	}

	if l.Payload == nil || len(l.Payload) == markerBytes { // nil: the stretch may have held any number of batches
		g.mayHaveMarker = true
	}
	end, known := endOfLoss(l)
	g.End = end
	g.unbounded = !known
	return nil
}

// endOfLoss returns the offset after a damaged stretch, or a lower bound if that is not known. A batch's header that
// agrees with itself and with the wal is probably not where the damage is.
func endOfLoss(l wal.Loss) (end int64, known bool) {
	h, err := RecordHeader(wal.Record{Key: l.First, Payload: l.Payload})
	if err != nil || h.Count != h.LastOffsetDelta+1 {
		return int64(l.Last) + 1, false
	}
	return h.NextOffset(), true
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

// finish closes the last gap, replaces the lost markers, and fills in the plan. The intact batches end at reached, and
// the log is known to have had records up to end.
// If plan.Unbounded is set, records beyond end may be lost too.
func (s *salvageScan) finish(plan *Salvage, reached, end int64) {
	if s.batches == 0 { // no batch can lend its time and epoch to the new ones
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
		if plan.Unbounded { // the marker may have been beyond the known end
			s.openTxns[id].lastGapEnd = end + 1
		}
		s.replaceLostMarker(s.openTxns[id], nil, batch.Marker{})
	}

	plan.End = s.placeMarkers(plan, end)                       // a marker that goes behind the end raises it
	if plan.End > reached && s.newBatches[plan.End-1] == nil { // the offsets of a lost tail must not be used again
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
