package partition

import (
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A transaction's first batch may be appended only after its coordinator has confirmed the transaction (KIP-890). But a
// marker may end the transaction between that confirmation and the append, and the batch would then open one that never
// ends. So the leader takes a guard, a number, before it asks. A marker invalidates the guard, and the append checks
// it.

// Transactions decides which transactions may begin in a log, and tells what the log knows of its producers. It does no
// I/O. The rules are in producers.go, guard.go and txns.go.
type Transactions struct {
	live *liveState

	// live.mu guards these fields, so that an append needs no second lock.
	guards txnGuards
	// hw is the offset below which markers are known to be replicated. LastStable raises it to the high watermark, and
	// a truncation lowers it.
	hw int64
}

// Producers describes the producers of the log, in no particular order.
func (tx *Transactions) Producers() []Producer {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	return tx.live.state.producers.describe()
}

// CoordinatorEpoch returns the coordinator epoch of the producer's last marker in this log, or -1. A coordinator with
// an older epoch has been replaced, perhaps without knowing it, so its confirmation of a transaction does not count.
func (tx *Transactions) CoordinatorEpoch(producer int64) int32 {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	if q := tx.live.state.producers[producer]; q != nil {
		return q.coordinatorEpoch
	}
	return -1
}

// Fenced reports whether the log has a newer epoch of the producer.
func (tx *Transactions) Fenced(producer int64, epoch int16) bool {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	q := tx.live.state.producers[producer]
	return q != nil && epoch < q.epoch
}

// GuardSequence begins the verification of a transactional batch. It returns 0 if the producer's transaction is already
// open in this partition. Otherwise it returns a number, which the caller passes to [Inspected.Guarded] once the
// coordinator has confirmed the transaction. A marker of that producer, a newer producer epoch or a new leader epoch
// invalidates the number.
//
// If the batch has a sequence, later sequences are refused until that batch has been appended.
func (tx *Transactions) GuardSequence(producer int64, producerEpoch int16, sequence int32) uint64 {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	if tx.live.state.producers[producer].continuesTxn(producerEpoch) {
		return 0
	}
	return tx.guards.take(producer, producerEpoch, sequence)
}

// Guarded attaches the result of GuardSequence to the batches. Without a valid guard they cannot begin a transaction
// (ErrTxnState).
func (in Inspected) Guarded(guard uint64) Inspected {
	in.guard = guard
	return in
}

// check returns an error if the transaction of the producer q, which may be nil, does not allow a batch. The caller
// holds changeMu.
func (tx *Transactions) check(q *producer, h *batch.Header, guard uint64) error {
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

	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	knownProducer := q != nil
	return tx.guards.check(h, guard, knownProducer)
}

// DropGuard invalidates a guard whose producer epoch the coordinator has refused. A guard with an epoch that was never
// issued would otherwise block the producer's real epoch.
func (tx *Transactions) DropGuard(producer int64, guard uint64) {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	tx.guards.drop(producer, guard)
}

// dropGuards invalidates all guards.
func (tx *Transactions) dropGuards() {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	tx.guards.dropAll()
}

// LastStable returns the last stable offset for the high watermark hw. Every transaction that begins below the result
// has its marker below hw.
func (tx *Transactions) LastStable(hw int64) int64 {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	tx.hw = max(tx.hw, hw)
	// An open transaction may begin below the log start, in records that have been deleted.
	return max(tx.live.state.txns.lastStable(hw), min(hw, tx.live.logStart.Load()))
}

// Aborted appends the aborted transactions with records in [from, to), in the order in which they were aborted.
func (tx *Transactions) Aborted(dst []batch.AbortedTxn, from, to int64) []batch.AbortedTxn {
	return tx.live.aborted(dst, from, to)
}

// StableEnd is what LastStable would return if the whole log were replicated, ignoring the log start.
func (tx *Transactions) StableEnd() int64 {
	end := tx.live.leo.Load()
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	return tx.live.state.txns.lastStable(end)
}

// markerAppended invalidates the guard of the transaction that a marker has ended. strict says that each marker raises
// the producer's epoch (KIP-890), so that a guard with the marker's epoch is for the next transaction, and stays.
func (tx *Transactions) markerAppended(producer int64, producerEpoch int16, strict bool) {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	tx.guards.markerAppended(producer, producerEpoch, strict)
}

func (tx *Transactions) expireGuards(now, idleMax int64) {
	tx.live.mu.Lock()
	defer tx.live.mu.Unlock()
	tx.guards.expire(now, idleMax)
}

// forgetReplicatedLocked forgets the transactions whose markers can no longer be truncated.
func (tx *Transactions) forgetReplicatedLocked() { tx.live.state.txns.replicated(tx.hw) }

// truncatedLocked records that the markers which are appended from end on are not replicated yet.
func (tx *Transactions) truncatedLocked(end int64) { tx.hw = min(tx.hw, end) }
