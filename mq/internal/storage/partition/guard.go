package partition

import (
	"cmp"
	"fmt"
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A delayed Produce request may arrive after its transaction was aborted. It would open a transaction that no
// coordinator ever ends (K18). Invariant: a batch begins a transaction only if the coordinator has confirmed it, and no
// marker has ended it since.
//
//  1. The leader takes a guard for the producer, and then asks the coordinator.
//  2. A marker for that transaction removes the guard.
//  3. The append checks that the guard is still there, and removes it.

// txnGuards holds the guards of the transactions that may begin in a log. The zero value has none.
type txnGuards struct {
	byProducer map[int64]txnGuard
	lastNumber uint64
}

type txnGuard struct {
	number uint64
	epoch  int16
	// lowest is the lowest sequence for which the guard was taken. The log accepts any sequence from an unknown
	// producer, so a later batch could otherwise overtake one that is being retried.
	lowest int32
	// idleSince is the time of the first call of expire since the guard was last taken, or 0.
	idleSince int64
}

// take returns the number of a producer's guard, which it creates if necessary.
func (gs *txnGuards) take(producer int64, producerEpoch int16, sequence int32) uint64 {
	g, ok := gs.byProducer[producer]
	if ok && producerEpoch < g.epoch { // the newer epoch keeps its guard, and the caller gets a number that matches none
		gs.lastNumber++
		return gs.lastNumber
	}
	if !ok || producerEpoch > g.epoch {
		gs.lastNumber++
		g = txnGuard{number: gs.lastNumber, epoch: producerEpoch, lowest: sequence}
	}

	g.idleSince = 0
	if sequenceAfter(g.lowest, sequence) {
		g.lowest = sequence
	}
	if gs.byProducer == nil {
		gs.byProducer = map[int64]txnGuard{}
	}
	gs.byProducer[producer] = g
	return g.number
}

// sequenceAfter reports whether sequence a comes after b, allowing for wraparound. It is false if either is NoSequence.
func sequenceAfter(a, b int32) bool {
	if a < 0 || b < 0 {
		return false
	}
	ahead := (a - b) & math.MaxInt32
	return ahead > 0 && ahead < 1<<30
}

// check returns an error unless a guard lets a batch begin a transaction. known says that the log knows the producer,
// and so checks its sequence.
func (gs *txnGuards) check(h *batch.Header, guard uint64, known bool) error {
	g, ok := gs.byProducer[h.ProducerID]
	if !ok || g.number != guard || g.epoch != h.ProducerEpoch {
		return fmt.Errorf("%w: producer id %d, epoch %d, has none under way here", ErrTxnState, h.ProducerID, h.ProducerEpoch)
	}
	if !known && sequenceAfter(h.BaseSequence, g.lowest) {
		return fmt.Errorf("%w: producer id %d, sequence %d before %d", ErrOutOfOrderSequence, h.ProducerID, h.BaseSequence, g.lowest)
	}
	return nil
}

// batchAppended removes the guard that a transactional batch has used.
func (gs *txnGuards) batchAppended(h *batch.Header) {
	if len(gs.byProducer) > 0 && h.IsTransactional() && !h.IsControl() {
		delete(gs.byProducer, h.ProducerID)
	}
}

// markerAppended removes a producer's guard. strict says that each marker raises the producer's epoch (KIP-890). The
// marker then carries the epoch of the next transaction, so a guard of that epoch stays.
func (gs *txnGuards) markerAppended(producer int64, producerEpoch int16, strict bool) {
	if !strict || gs.byProducer[producer].epoch != producerEpoch {
		delete(gs.byProducer, producer)
	}
}

func (gs *txnGuards) dropAll() { gs.byProducer = nil }

// drop removes a producer's guard, if it has this number.
func (gs *txnGuards) drop(producer int64, guard uint64) {
	if gs.byProducer[producer].number == guard {
		delete(gs.byProducer, producer)
	}
}

// expire removes the guards that have not been taken for idleMax milliseconds.
func (gs *txnGuards) expire(now, idleMax int64) {
	for id, g := range gs.byProducer {
		g.idleSince = cmp.Or(g.idleSince, now)
		if now-g.idleSince > idleMax {
			delete(gs.byProducer, id)
		} else {
			gs.byProducer[id] = g
		}
	}
}
