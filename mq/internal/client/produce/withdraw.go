package produce

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
)

// A handler that loses its lock withdraws the messages that it has sent and that are not written yet. Its job may have
// been cancelled meanwhile, and the canceller waits no longer than the lock. Otherwise the job is redelivered, and
// sends them again.
//
// A first attempt may still wait in the socket, so a connection that has carried such records aborts when it fails.
//
// No record can leave a batch that is in doubt (failure.go), and such batches fail together or not at all. So they are
// sent again if any of them has a record that another caller still wants.

func (e Entry) isWithdrawn() bool {
	return e.Wait != nil && e.Wait.Withdrawn != nil && e.Wait.Withdrawn.Load()
}

func (b *pendingBatch) hasWithdrawn() bool {
	return b.withdrawable && slices.ContainsFunc(b.entries, Entry.isWithdrawn)
}

func (b *pendingBatch) hasWanted() bool {
	return slices.ContainsFunc(b.entries, func(e Entry) bool { return !e.isWithdrawn() })
}

// dropWithdrawnLocked fails withdrawn records before the first queued batch is sent. It reports whether a batch can be
// sent now. The queue is not empty.
func (pp *Partition) dropWithdrawnLocked() bool {
	if !pp.queue[0].hasWithdrawn() {
		return true
	}
	if len(pp.sent) > 0 { // the sequence can change only after their responses, which schedule the partition again
		return false
	}

	err := &mqerr.OpError{Op: "produce to", Subject: pp.name(), Err: mqerr.ErrLockLost}
	inDoubt := pp.countInDoubtLocked()
	if slices.ContainsFunc(pp.queue[:inDoubt], (*pendingBatch).hasWanted) {
		return true
	}
	pp.unsequenceLocked(pp.queue[inDoubt:])

	kept := pp.queue[:0]
	for i, b := range pp.queue {
		switch {
		case i < inDoubt:
			pp.needsEpochBump = pp.needsEpochBump || b.sequenced
			pp.failBatchLocked(b, mqerr.UnknownOutcome(err))
		case !b.hasWithdrawn():
			kept = append(kept, b)
		default:
			kept = pp.appendWantedLocked(kept, b, err)
		}
	}
	clear(pp.queue[len(kept):])
	pp.queue = kept
	if pp.needsEpochBump {
		pp.needsEpochBump = false
		pp.bumpEpochLocked()
	}
	return len(kept) > 0
}

// appendWantedLocked fails the withdrawn records of a batch that is not in the log, and appends the rest, if any.
func (pp *Partition) appendWantedLocked(batches []*pendingBatch, b *pendingBatch, err error) []*pendingBatch {
	rest := pp.failSomeLocked(b, Entry.isWithdrawn, err)
	if len(rest.entries) > 0 {
		return append(batches, rest)
	}
	pp.failBatchLocked(rest, err) // it has only the calls of Flush
	return batches
}
