package partition

import (
	"cmp"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A salvage rebuilds a damaged log from its intact batches, with gaps where batches are lost. A transaction whose
// marker lay in a gap would stay open for ever, or share the outcome of its producer's next one. So followTxn finds
// such transactions during the scan, and placeMarkers then writes new markers at lost offsets.
//
// The checkpoint, the partition's saved state at some offset (its end), tells the true outcome of the transactions
// below that offset. Any other transaction that may have lost its marker is aborted: hiding committed records is a loss
// that can be named, and showing aborted ones cannot be undone.

// salvagedTxn is a transaction of which the scan has seen records, and no marker yet.
type salvagedTxn struct {
	producer int64
	epoch    int16
	batches  []salvagedBatch
	// lastGapEnd is the end of the last gap since its last batch that may have held a marker; 0 if there is none.
	lastGapEnd int64
}

type salvagedBatch struct {
	Range
	leaderEpoch int32
	timestamp   int64
}

func (t *salvagedTxn) span() Range { return Range{t.batches[0].From, t.batches[len(t.batches)-1].End} }

// missingMarker is a marker that has to follow a transaction's batches, below the offset before.
type missingMarker struct {
	*salvagedTxn
	how          batch.ControlType
	before       int64 // the producer's next batch, or noNextBatch
	formerOffset int64 // the lost marker's offset; -1 if that is not known
}

const noNextBatch = math.MaxInt64

// txnOutcome is what a checkpoint says of the transaction that a batch belongs to.
type txnOutcome uint8

const (
	outcomeUnknown txnOutcome = iota
	outcomeOpen               // at the checkpoint's end
	outcomeCommitted
	outcomeAborted
)

// outcome returns what became of a producer's batch at an offset and, if it was aborted, the marker's offset.
func (s *salvageScan) outcome(producer, offset int64) (txnOutcome, int64) {
	c := s.checkpoint
	if c == nil || offset >= c.end {
		return outcomeUnknown, -1
	}
	for _, a := range c.txns.aborted[c.txns.abortedIndex(offset):] {
		if a.Producer == producer && a.First <= offset {
			return outcomeAborted, a.marker
		}
	}
	if p := c.producers[producer]; p != nil && p.txnStart >= 0 && p.txnStart <= offset {
		return outcomeOpen, -1
	}
	return outcomeCommitted, -1
}

// followTxn adds an intact batch, with its marker m if it has one, to its producer's transaction.
func (s *salvageScan) followTxn(h *batch.Header, m batch.Marker) {
	if !h.IsTransactional() && !h.IsControl() {
		return
	}
	if t := s.openTxns[h.ProducerID]; t != nil {
		endedByNewMarker := s.replaceLostMarker(t, h, m)
		if endedByNewMarker {
			delete(s.openTxns, h.ProducerID)
		}
	}
	if h.IsControl() {
		delete(s.openTxns, h.ProducerID)
		return
	}

	t := s.openTxns[h.ProducerID]
	if t == nil {
		t = &salvagedTxn{producer: h.ProducerID}
		s.openTxns[h.ProducerID] = t
	}
	t.epoch = h.ProducerEpoch
	t.lastGapEnd = 0
	t.batches = append(t.batches, salvagedBatch{Range{h.BaseOffset, h.NextOffset()}, h.LeaderEpoch, h.MaxTimestamp})
}

// replaceLostMarker adds a marker to s.missingMarkers if a transaction may have lost its own before its producer's next
// batch, and reports whether it did. next is nil at the end of the log. m is the marker in next, if that is one.
func (s *salvageScan) replaceLostMarker(t *salvagedTxn, next *batch.Header, m batch.Marker) bool {
	if t.lastGapEnd == 0 {
		return false
	}

	missing := missingMarker{salvagedTxn: t, how: batch.Abort, before: noNextBatch}
	if next != nil {
		missing.before = next.BaseOffset
	}
	nextIsMarker := func(how batch.ControlType) bool { return next != nil && next.IsControl() && m.Type == how }
	outcome, marker := s.outcome(t.producer, t.span().End-1)
	missing.formerOffset = marker
	switch outcome {
	case outcomeAborted:
		if marker >= missing.before { // the transaction goes on after the gap
			return false
		}
	case outcomeCommitted:
		if nextIsMarker(batch.Commit) || s.hasCommittedRecords(next) { // a later commit marker covers these records too
			return false
		}
		missing.how = batch.Commit
	case outcomeOpen, outcomeUnknown:
		openAfterGap := outcome == outcomeOpen && t.lastGapEnd <= s.checkpoint.end
		if openAfterGap { // so the gap held no marker of it
			return false
		}
		s.aborted = append(s.aborted, t.span()) // reported in Salvage.Aborted, since it may have been committed
		if nextIsMarker(batch.Abort) {          // that marker aborts these records too
			return false
		}
	}
	s.missingMarkers = append(s.missingMarkers, missing)
	return true
}

// hasCommittedRecords reports whether the checkpoint shows that a batch holds committed records. h may be nil.
func (s *salvageScan) hasCommittedRecords(h *batch.Header) bool {
	if h == nil || h.IsControl() || h.Count <= 0 {
		return false
	}
	outcome, _ := s.outcome(h.ProducerID, h.BaseOffset)
	return outcome == outcomeCommitted
}

// placeMarkers puts the missing markers at lost offsets, and returns the log's end. A producer's last marker may go
// behind the end instead, which raises it. A transaction loses its records if no offset is free before its producer's
// next batch.
func (s *salvageScan) placeMarkers(plan *Salvage, end int64) int64 {
	// Markers whose offsets are known choose first: descending order puts -1 last. Of the others, those that must come
	// earliest choose first.
	slices.SortStableFunc(s.missingMarkers, func(a, b missingMarker) int {
		return cmp.Or(cmp.Compare(b.formerOffset, a.formerOffset), cmp.Compare(a.before, b.before))
	})
	for _, missing := range s.missingMarkers {
		offset, g := s.freeOffset(Range{max(missing.span().End, missing.formerOffset), missing.before})
		switch {
		case offset >= 0:
			s.putMarker(missing, offset, g.epoch, g.timestamp)
		case missing.before == noNextBatch:
			s.putMarker(missing, end, s.last.LeaderEpoch, s.last.MaxTimestamp)
			end++
		default:
			for _, b := range missing.batches {
				s.newBatches[b.From] = emptyBatch(b.From, b.leaderEpoch, b.timestamp)
				plan.Lost = append(plan.Lost, b.Range)
			}
		}
	}
	return end
}

func (s *salvageScan) putMarker(m missingMarker, offset int64, leaderEpoch int32, timestamp int64) {
	spec := batch.Spec{BaseOffset: offset, LeaderEpoch: leaderEpoch, ProducerID: m.producer, ProducerEpoch: m.epoch}
	s.newBatches[offset] = batch.AppendMarker(nil, spec, batch.Marker{Type: m.how, Timestamp: timestamp})
}

// freeOffset returns the first lost offset in a range at which nothing has been put, and its gap; -1 if there is none.
func (s *salvageScan) freeOffset(within Range) (int64, gap) {
	for _, g := range s.closedGaps {
		for offset := max(g.From, within.From); offset < min(g.End, within.End); offset++ {
			if s.newBatches[offset] == nil {
				return offset, g
			}
		}
	}
	return -1, gap{}
}
