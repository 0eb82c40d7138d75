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

// salvageScan plans the repair of a damaged log. Each record of the wal is one batch, keyed by its base offset.
//
//  1. wal.Salvage reads the log in order. It passes each intact record to addIntact, and each damaged stretch to
//     addLost. Adjacent losses form a gap, which the next intact batch closes.
//  2. finish closes the gap at the log's tail, replaces the transaction markers that the gaps may have held, and writes
//     the result into the plan.
//
// A gap within the log stays empty, as those of compaction do. One at either end gets a batch without records, so that
// the log starts and ends where it did.
type salvageScan struct {
	logStart   int64
	checkpoint *state // nil if there is none
	findings   []wal.Finding

	intactCount int          // batches so far
	last        batch.Header // the last intact batch
	openGap     gap          // after the last intact batch
	closedGaps  []gap
	newBatches  map[int64][]byte // the batches to insert, by offset
	invalidKeys map[uint64]bool  // the keys of the records to remove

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
	unbounded     bool  // End is only a lower bound; for the last gap, salvage.go may then set Salvage.Unbounded
	epoch         int32 // the leader epoch and the time for batches that are put there
	timestamp     int64
}

func newSalvageScan(logStart int64, checkpoint *state) *salvageScan {
	return &salvageScan{
		logStart: logStart, checkpoint: checkpoint,
		newBatches: map[int64][]byte{}, invalidKeys: map[uint64]bool{}, openTxns: map[int64]*salvagedTxn{},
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
	outOfOrder := s.intactCount > 0 && (h.BaseOffset < s.last.NextOffset() || h.LeaderEpoch < s.last.LeaderEpoch)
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
		s.invalidKeys[rec.Key] = true
		return s.addLost(wal.Loss{First: rec.Key, Last: rec.Key})
	}
	s.addBatch(&h, m)
	return nil
}

// addBatch adds an intact batch, with its marker m if it is one.
func (s *salvageScan) addBatch(h *batch.Header, m batch.Marker) {
	if s.intactCount == 0 {
		s.last = *h // a gap at the start takes its epoch and time from this batch
	}
	s.closeGap(h.BaseOffset)
	s.followTxn(h, m)
	s.last = *h
	s.intactCount++
}

// addLost takes a damaged stretch. If the stretch is one record, l.Payload has its damaged bytes. If one wrong byte
// explains the damage, l.Likely has them with that byte corrected. There are three cases:
//
//  1. A corrected marker counts as intact: it is so short and regular that the correction can be trusted.
//  2. Any other corrected batch joins the open gap. The correction only tells where the batch ends.
//  3. A stretch without a correction joins the open gap too. Its end is estimated, and it may have held a marker.
func (s *salvageScan) addLost(l wal.Loss) error {
	h, m, err := s.parse(wal.Record{Key: l.First, Payload: l.Likely})
	corrected := err == nil
	if corrected && h.IsControl() { // case 1
		s.newBatches[h.BaseOffset] = slices.Clone(l.Likely)
		s.addBatch(&h, m)
		return nil
	}

	g := &s.openGap
	if !g.found {
		g.found = true
		g.From = int64(l.First)
		if s.intactCount > 0 {
			g.From = max(g.From, s.last.NextOffset())
		}
	}
	if corrected { // case 2
		g.End = h.NextOffset()
		g.unbounded = false
		return nil
	}

	// Case 3. Without a payload, the stretch may have held any number of batches.
	if l.Payload == nil || len(l.Payload) == markerBytes {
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
	g := s.openGap
	s.openGap = gap{}
	if !g.found || g.From >= end {
		return
	}
	g.End = end
	g.epoch = s.last.LeaderEpoch
	g.timestamp = s.last.MaxTimestamp
	s.closedGaps = append(s.closedGaps, g)
	if start := max(g.From, s.logStart); s.intactCount == 0 && start < end { // the log begins with this gap
		s.newBatches[start] = emptyBatch(start, g.epoch, g.timestamp)
	}
	for _, t := range s.openTxns {
		if g.mayHaveMarker {
			t.lastGapEnd = end // tells replaceLostMarker that the transaction's marker may be lost, below this offset
		}
	}
}

// intactEnd returns the offset at which the intact batches end. next is the wal's next key, which counts for an empty
// log.
func (s *salvageScan) intactEnd(next int64) int64 {
	switch {
	case s.intactCount > 0:
		return max(s.logStart, s.last.NextOffset())
	case s.openGap.found:
		return max(s.logStart, s.openGap.From)
	}
	return max(s.logStart, next)
}

// closeTailGap turns the lost offsets after the intact batches into the last gap, and returns where they end.
func (s *salvageScan) closeTailGap(plan *Salvage, intactEnd, knownEnd int64) (tailEnd int64) {
	if s.intactCount == 0 { // no batch can lend its time and epoch to the new ones
		s.last.MaxTimestamp = time.Now().UnixMilli()
		if s.checkpoint != nil {
			s.last.LeaderEpoch = max(s.checkpoint.lastEpoch, s.checkpoint.epochs.At(s.checkpoint.end-1), 0)
		}
	}

	scannedEnd := max(intactEnd, s.openGap.End)
	if knownEnd > scannedEnd || plan.Unbounded { // batches are gone without a trace
		s.openGap.found = true
		s.openGap.mayHaveMarker = true
	}
	tailEnd = max(knownEnd, scannedEnd)
	s.openGap.From = intactEnd
	s.closeGap(tailEnd)
	return tailEnd
}

// finish closes the last gap, replaces the lost markers, and fills in the plan. It deals with four ends, for example:
//
//	intactEnd   90   the intact batches end here
//	knownEnd    95   the log is known to have reached this offset, as from its checkpoint
//	tailEnd    100   the highest of those two and the end of the damaged batches; the last gap is [90, 100)
//	plan.End   101   the repaired log ends here: at tailEnd, plus one for each new marker that fits into no gap
//
// plan.Unbounded says that records beyond tailEnd may be lost too.
func (s *salvageScan) finish(plan *Salvage, intactEnd, knownEnd int64) {
	tailEnd := s.closeTailGap(plan, intactEnd, knownEnd)
	for _, id := range slices.Sorted(maps.Keys(s.openTxns)) {
		if plan.Unbounded { // the marker may have been beyond tailEnd, so pretend that a gap reaches there
			s.openTxns[id].lastGapEnd = tailEnd + 1
		}
		s.replaceLostMarker(s.openTxns[id], nil, batch.Marker{}) // nil: its producer has no next batch
	}
	plan.End = s.placeMarkers(plan, tailEnd)

	// A log that has grown beyond tailEnd ends in a new marker. So endsInGap implies that plan.End is tailEnd.
	endsInGap := plan.End > intactEnd && s.newBatches[plan.End-1] == nil
	if endsInGap { // the offsets of a lost tail must not be used again
		s.newBatches[tailEnd-1] = emptyBatch(tailEnd-1, s.last.LeaderEpoch, s.last.MaxTimestamp)
	}

	for _, g := range s.closedGaps {
		plan.Lost = append(plan.Lost, g.Range)
	}
	for offset, b := range s.newBatches {
		plan.newBatches = append(plan.newBatches, wal.Record{Key: uint64(offset), Payload: b})
	}
	slices.SortFunc(plan.newBatches, func(a, b wal.Record) int { return cmp.Compare(a.Key, b.Key) })
	plan.Aborted = append(plan.Aborted, s.aborted...)
	plan.invalidKeys = s.invalidKeys
	plan.contentMayDiffer = plan.contentMayDiffer || len(plan.Lost)+len(s.missingMarkers)+len(s.invalidKeys) > 0
}

// emptyBatch returns a batch of one offset without a record, like those that compaction leaves.
func emptyBatch(offset int64, epoch int32, timestamp int64) []byte {
	return batch.AppendReduced(nil, batch.Header{
		BaseOffset: offset, LeaderEpoch: epoch, BaseTimestamp: timestamp, MaxTimestamp: timestamp,
		ProducerID: batch.NoProducerID, ProducerEpoch: batch.NoProducerEpoch, BaseSequence: batch.NoSequence,
	}, nil, batch.None, 0, timestamp)
}
