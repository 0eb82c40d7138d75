package partition

import (
	"fmt"
	"maps"
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A producer that gets no response sends its batch again, and the log must not store it twice (KIP-98). Invariant:
// within a producer epoch, a known producer's sequences have no gaps. The leader calls check before an append, and
// every replica calls apply after it, so a new leader recognizes the same retries.

// windowLen is how many batches of a producer are remembered: as many as a
// client may have in flight, so that each retry is recognized.
const windowLen = 5

// sequenceRange is a batch that a producer appended.
type sequenceRange struct {
	First, Last int32 // sequences
	Base, End   int64 // offsets; End is after the last
	Timestamp   int64 // the batch's maximal timestamp
}

// producer is what the log says of one producer id.
type producer struct {
	epoch            int16
	batchCount       uint8 // the number of batches in window
	window           [windowLen]sequenceRange
	lastTimestamp    int64
	txnStart         int64 // first offset of the open transaction, -1 if none
	coordinatorEpoch int32 // of the last marker, -1 if none
	markerOffset     int64 // offset of the last marker, -1 if none
}

// Producer describes what is known of a producer id.
type Producer struct {
	ID               int64
	Epoch            int16
	LastSequence     int32 // -1 if none
	LastTimestamp    int64 // milliseconds
	CoordinatorEpoch int32 // -1 if there was no transaction marker
	TxnStart         int64 // -1 if no transaction is open
}

func (p *producer) last() (sequenceRange, bool) {
	if p.batchCount == 0 {
		return sequenceRange{}, false
	}
	return p.window[p.batchCount-1], true
}

// end is the offset after the producer's last batch or marker.
func (p *producer) end() int64 {
	last, _ := p.last()
	return max(last.End, p.markerOffset+1)
}

// verdict is what becomes of an idempotent batch.
type verdict uint8

const (
	fresh verdict = iota
	duplicate
)

// check tells the leader whether a batch is new, a duplicate or out of order. For a duplicate it returns the earlier
// batch. p is nil for an unknown producer, which may continue at any sequence: it may have expired, or its topic may
// have been created anew (KIP-360).
func (p *producer) check(h *batch.Header) (verdict, sequenceRange, error) {
	var none sequenceRange
	switch {
	case p == nil:
		return fresh, none, nil
	case h.ProducerEpoch < p.epoch:
		return fresh, none, fmt.Errorf("%w: producer id %d, epoch %d, newest %d",
			ErrInvalidProducerEpoch, h.ProducerID, h.ProducerEpoch, p.epoch)
	case h.BaseSequence < 0: // a batch that a broker adds to the producer's transaction has no sequence
		return fresh, none, nil
	case h.ProducerEpoch > p.epoch || p.batchCount == 0:
		if h.BaseSequence != 0 {
			return fresh, none, fmt.Errorf("%w: producer id %d begins epoch %d with sequence %d",
				ErrOutOfOrderSequence, h.ProducerID, h.ProducerEpoch, h.BaseSequence)
		}
		return fresh, none, nil
	}

	lastSeq := h.LastSequence()
	for i := range p.batchCount {
		if w := &p.window[i]; w.First == h.BaseSequence && w.Last == lastSeq {
			return duplicate, *w, nil
		}
	}
	if prev := p.window[p.batchCount-1].Last; h.BaseSequence != batch.AddSequence(prev, 1) {
		return fresh, none, fmt.Errorf("%w: producer id %d, sequence %d after %d",
			ErrOutOfOrderSequence, h.ProducerID, h.BaseSequence, prev)
	}
	return fresh, none, nil
}

// apply adds a batch of the log. The result depends only on the batches and their order, so all replicas agree.
func (p *producer) apply(h *batch.Header) {
	if h.ProducerEpoch != p.epoch {
		p.epoch = h.ProducerEpoch
		p.batchCount = 0
		p.window = [windowLen]sequenceRange{}
	}
	p.lastTimestamp = h.MaxTimestamp
	if h.IsTransactional() && p.txnStart < 0 {
		p.txnStart = h.BaseOffset
	}
	if h.BaseSequence < 0 {
		return
	}

	if p.batchCount == windowLen {
		copy(p.window[:], p.window[1:])
		p.batchCount--
	}
	p.window[p.batchCount] = sequenceRange{
		First: h.BaseSequence, Last: h.LastSequence(), Base: h.BaseOffset, End: h.NextOffset(), Timestamp: h.MaxTimestamp,
	}
	p.batchCount++
}

// applyMarker adds a transaction marker of the log.
func (p *producer) applyMarker(h *batch.Header, m batch.Marker) {
	if h.ProducerEpoch != p.epoch {
		p.epoch = h.ProducerEpoch
		p.batchCount = 0
		p.window = [windowLen]sequenceRange{}
	}
	p.lastTimestamp = h.MaxTimestamp
	p.txnStart = -1
	p.coordinatorEpoch = m.CoordinatorEpoch
	p.markerOffset = h.BaseOffset
}

func newProducer(h *batch.Header) *producer {
	return &producer{epoch: h.ProducerEpoch, lastTimestamp: math.MinInt64, txnStart: -1, coordinatorEpoch: -1, markerOffset: -1}
}

// checkMarker returns an error if the leader must refuse a marker. again says that the log has the marker already. p is
// nil for an unknown producer. strict says that each marker raises the producer's epoch (KIP-890).
func (p *producer) checkMarker(id int64, epoch int16, m batch.Marker, strict bool) (again bool, err error) {
	if p == nil {
		return false, nil
	}
	// With strict, a marker is the first batch of its epoch. If the epoch has data already, the marker is a late
	// repeat, and must not end the next transaction.
	begun := p.batchCount > 0 || p.txnStart >= 0 // this epoch has batches other than markers
	ofEarlierTxn := strict && epoch == p.epoch && begun
	if epoch < p.epoch || ofEarlierTxn {
		return false, fmt.Errorf("%w: marker for producer id %d, epoch %d, newest %d", ErrInvalidProducerEpoch, id, epoch, p.epoch)
	}
	if m.CoordinatorEpoch < p.coordinatorEpoch {
		return false, fmt.Errorf("%w: marker for producer id %d, coordinator epoch %d, newest %d",
			ErrCoordinatorFenced, id, m.CoordinatorEpoch, p.coordinatorEpoch)
	}
	return strict && epoch == p.epoch && p.markerOffset >= 0, nil
}

// continuesTxn reports whether a batch of this epoch belongs to the producer's open transaction. One that is open in an
// older epoch is the previous transaction, whose marker is on its way. p may be nil.
func (p *producer) continuesTxn(epoch int16) bool {
	return p != nil && p.txnStart >= 0 && epoch <= p.epoch
}

// producerTable holds a log's producers by id.
type producerTable map[int64]*producer

func (t producerTable) describe() []Producer {
	out := make([]Producer, 0, len(t))
	for id, q := range t {
		d := Producer{
			ID: id, Epoch: q.epoch, LastSequence: batch.NoSequence, LastTimestamp: q.lastTimestamp,
			CoordinatorEpoch: q.coordinatorEpoch, TxnStart: q.txnStart,
		}
		if w, ok := q.last(); ok {
			d.LastSequence = w.Last
		}
		out = append(out, d)
	}
	return out
}

// end returns the offset after the last batch or marker of any producer, or -1 if the table is empty.
func (t producerTable) end() int64 {
	end := int64(-1)
	for _, p := range t {
		end = max(end, p.end())
	}
	return end
}

// forgetBelow drops the producers that have no open transaction, and no batch from an offset on.
func (t producerTable) forgetBelow(offset int64) {
	maps.DeleteFunc(t, func(_ int64, p *producer) bool { return p.txnStart < 0 && p.end() <= offset })
}

// stagedProducers overlays a producerTable with the earlier batches of the same append, which may still be refused as a
// whole.
type stagedProducers []stagedProducer

type stagedProducer struct {
	id int64
	p  producer
}

// find returns a producer with the staged batches applied, or nil if it is unknown.
func (s stagedProducers) find(table producerTable, id int64) *producer {
	for i := len(s) - 1; i >= 0; i-- {
		if s[i].id == id {
			return &s[i].p
		}
	}
	return table[id]
}

// add stages a batch. It does not change the table.
func (s *stagedProducers) add(table producerTable, h *batch.Header) {
	before := s.find(table, h.ProducerID)
	if before == nil {
		before = newProducer(h)
	}
	after := *before
	after.apply(h)
	*s = append(*s, stagedProducer{h.ProducerID, after})
}
