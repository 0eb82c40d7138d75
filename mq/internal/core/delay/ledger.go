package delay

import (
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A delayed message stays in the log after it was delivered or cancelled. Only later records say so: a Plan, a
// Cancellation, or the progress of Staging. Code that counts or lists messages replays those records into a Ledger.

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

// Waits reports whether a message is still on its way to a queue. A message in a pending batch counts, although it may
// already be in its topic or at a later offset. The ledger does not know whether a transaction was aborted.
func (l *Ledger) Waits(m Entry, queue string) bool {
	if l.pending == nil {
		l.pending = map[int64]bool{}
		for _, p := range l.plan.Pending {
			for _, offset := range p.Offsets {
				l.pending[offset] = true
			}
		}
	}
	left := l.plan.wasTaken(m.Offset, m.Due)
	if m.Staged {
		left = m.Offset < l.adopted
	}
	return (l.pending[m.Offset] || !left) && !l.hides(m.Offset, queue)
}
