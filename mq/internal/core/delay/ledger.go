package delay

import (
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A delayed message stays in the log after it was delivered or cancelled. Only later records of the same log say so:
//
//   - A Plan says which messages the leader has taken from the log for delivery. It also lists the pending batches,
//     whose messages are taken but may not have arrived.
//   - A Cancellation names messages that are not to be delivered, or that one queue is to ignore.
//   - A message that was sent in a transaction is "staged", and never delivered itself. After the commit the leader
//     "adopts" it: it appends an ordinary copy. A third kind of record has the offset that adoption has reached.
//
// Code that counts or lists messages passes every record to Ledger.Note, and then asks Ledger.Waits about each message.

// Ledger tells which messages of a log still wait. The zero value has read nothing.
type Ledger struct {
	Cancellations
	plan    Plan           // the leader's last saved progress
	pending map[int64]bool // the offsets in plan.Pending; built on demand
	adopted int64          // the messages of transactions below this offset were appended again, or aborted
}

// Note takes the next record of the log.
func (l *Ledger) Note(r *batch.Record) {
	if plan, ok := PlanOf(r); ok {
		l.plan = plan
		l.pending = nil
	} else if cancellation, ok := CancellationOf(r); ok {
		l.Add(&cancellation)
	} else if next, ok := adoptedOf(r); ok {
		l.adopted = max(l.adopted, next)
	}
}

// Waits reports whether a queue has yet to get a message: the leader has not taken it, or its batch is still pending,
// and it is not cancelled for that queue.
//
// In doubt the result is true. A pending batch may have arrived already, and a staged message that adoption has not
// reached may belong to an aborted transaction.
func (l *Ledger) Waits(m Entry, queue string) bool {
	if l.pending == nil {
		l.pending = map[int64]bool{}
		for _, p := range l.plan.Pending {
			for _, offset := range p.Offsets {
				l.pending[offset] = true
			}
		}
	}
	taken := l.plan.wasTaken(m.Offset, m.Due)
	if m.Staged {
		taken = m.Offset < l.adopted
	}
	return (l.pending[m.Offset] || !taken) && !l.hides(m.Offset, queue)
}
