package partition

import (
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// This file has the Partition's methods about producers and transactions. They take the locks; producerTable, txnGuards
// and txns hold the rules.

// Producers describes the producers of the log, in no particular order.
func (p *Partition) Producers() []Producer {
	p.changeMu.lock()
	defer p.changeMu.unlock()
	return p.state().producers.describe()
}

// CoordinatorEpoch returns the coordinator epoch of the producer's last marker in this log, or -1. A coordinator with
// an older epoch has been replaced, perhaps without knowing it, so its confirmation of a transaction does not count.
func (p *Partition) CoordinatorEpoch(producer int64) int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if q := p.mu.st.producers[producer]; q != nil {
		return q.coordinatorEpoch
	}
	return -1
}

// Fenced reports whether the log has a newer epoch of the producer.
func (p *Partition) Fenced(producer int64, epoch int16) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.mu.st.producers[producer]
	return q != nil && epoch < q.epoch
}

// Guard begins the verification of a transactional batch. It returns 0 if the producer's transaction is already open in
// this partition. Otherwise it returns a number, which the caller passes to [Inspected.Guarded] once the coordinator
// has confirmed the transaction. A marker of that producer, a newer producer epoch or a new leader epoch invalidates
// the number.
func (p *Partition) Guard(producer int64, producerEpoch int16) uint64 {
	return p.GuardSequence(producer, producerEpoch, batch.NoSequence)
}

// GuardSequence is Guard for a batch that has a sequence. Later sequences are refused until that batch has been
// appended.
func (p *Partition) GuardSequence(producer int64, producerEpoch int16, sequence int32) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.st.producers[producer].continuesTxn(producerEpoch) {
		return 0
	}
	return p.mu.guards.take(producer, producerEpoch, sequence)
}

// Guarded attaches the result of Guard to the batches. Without a valid guard they cannot begin a transaction
// (ErrTxnState).
func (in Inspected) Guarded(guard uint64) Inspected {
	in.guard = guard
	return in
}

// checkTxn returns an error if the transaction of the producer q, which may be nil, does not allow a batch. The caller
// holds changeMu.
func (p *Partition) checkTxn(q *producer, h *batch.Header, guard uint64) error {
	open := q != nil && q.txnStart >= 0
	if !h.IsTransactional() {
		if !open {
			return nil
		}
		return fmt.Errorf("%w: producer id %d has one open, and sends a batch that is not part of it", ErrTxnState, h.ProducerID)
	}
	if q.continuesTxn(h.ProducerEpoch) {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.guards.check(h, guard, q != nil)
}

// DropGuard invalidates a guard whose producer epoch the coordinator has refused. A guard with an epoch that was never
// issued would otherwise block the producer's real epoch.
func (p *Partition) DropGuard(producer int64, guard uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.guards.drop(producer, guard)
}

// dropGuards invalidates all guards.
func (p *Partition) dropGuards() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.guards.dropAll()
}

// LastStable returns the last stable offset for the high watermark hw. Every transaction that begins below the result
// has its marker below hw.
func (p *Partition) LastStable(hw int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.hw = max(p.mu.hw, hw)
	return max(p.mu.st.txns.lastStable(hw), min(hw, p.logStart.Load()))
}

// HasTransactions reports whether the log has an aborted transaction, or a producer
// that has used transactions and is still remembered.
func (p *Partition) HasTransactions() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.st.producers.usedTxns() || len(p.mu.st.txns.aborted) > 0
}

// Aborted appends the aborted transactions with records in [from, to), in the order
// in which they were aborted.
func (p *Partition) Aborted(dst []batch.AbortedTxn, from, to int64) []batch.AbortedTxn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.st.txns.appendAborted(dst, from, to)
}

// ReadCommitted is Read for a consumer that skips the records of aborted transactions. It appends to aborted the
// transactions that have records in the result. upTo must not exceed the last stable offset.
func (p *Partition) ReadCommitted(dst []byte, aborted []batch.AbortedTxn, from int64, maxBytes int, upTo int64) ([]byte, []batch.AbortedTxn, error) {
	for range readTries {
		before := p.forgetCount()
		out, err := p.Read(dst, from, maxBytes, upTo)
		if err != nil || len(out) == len(dst) {
			return out, aborted, err
		}
		found := p.Aborted(aborted, from, batch.End(out[len(dst):]))
		if p.forgetCount() == before { // otherwise the result may hold aborted records whose transactions are no longer listed
			return out, found, nil
		}
	}
	return dst, aborted, nil
}

// forgetCount changes whenever aborted transactions have been forgotten.
func (p *Partition) forgetCount() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.forgot
}

// StableEnd is what LastStable would return if the whole log were replicated, ignoring the log start.
func (p *Partition) StableEnd() int64 {
	end := p.LEO()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.st.txns.lastStable(end)
}
