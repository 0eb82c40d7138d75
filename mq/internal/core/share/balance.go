package share

// Retries and new messages compete for a receiver's handlers, and neither kind may starve the other.
//
// Taking turns is not fair enough: it would let one quick job through for each retry that fails slowly. So a receiver
// measures its handlers' time, over all partitions and brokers, and prefers the kind of message that has had less.
//
// A few long jobs must not delay the other jobs of their kind. Two rules prevent that:
//
//   - A delivery is charged ChargeMax at most.
//   - A delivery is charged when it ends, so the handler that it frees can pay the debt. If seven of eight handlers
//     were charged while they run long jobs, the last handler would need six minutes to pay for them.
//
// A kind is never further ahead than ChargeMax for each handler. A tighter bound would forget most of the time that the
// handlers spend when all of them fail slowly together.

// ChargeMax is the most time that one delivery is charged, in microseconds.
const ChargeMax = 60_000_000

// Balance divides the time of a receiver's handlers equally between retries and new messages. Times are in
// microseconds. The zero value is ready for use, and measures nothing until the first retry.
type Balance struct {
	handlers  int   // the most deliveries that have run at a time
	lead      int64 // how much more time retries have had than new messages
	measuring bool  // retries have come, and have not run out since
	// newLackedAt is when new messages last ran out while it was their turn. They lost their credit then, so those that
	// were running are not charged later.
	newLackedAt int64
}

// Running records how many deliveries run at once.
func (b *Balance) Running(deliveries int) { b.handlers = max(b.handlers, deliveries) }

// Charge adds the time of a delivery that has ended.
func (b *Balance) Charge(retry bool, began, now int64) {
	if retry || began >= b.newLackedAt {
		b.Add(retry, min(now-began, ChargeMax))
	}
}

// Add adds time that one kind has had. The caller uses it for the time that idle handlers have waited for a fetch,
// which is the only cost of retries that fail at once.
func (b *Balance) Add(retry bool, micros int64) {
	b.measuring = b.measuring || retry
	if !b.measuring {
		return
	}

	if !retry {
		micros = -micros
	}
	leadMax := int64(max(b.handlers, 1)) * ChargeMax
	b.lead = min(max(b.lead+micros, -leadMax), leadMax)
}

// Preference returns which kind the next fetch should prefer. It is never NewOnly.
func (b *Balance) Preference() Preference {
	switch {
	case b.lead > 0:
		return NewFirst
	case b.lead < 0:
		return RetriesFirst
	}
	return InTurn
}

// Lacking records that no broker had a message of the kind that a fetch preferred. It resets the balance: otherwise a
// kind without messages would build up credit, and later delay the other kind.
func (b *Balance) Lacking(preferred Preference, now int64) {
	if b.Preference() != preferred {
		return
	}
	b.lead = 0
	if preferred == NewFirst {
		b.newLackedAt = now
	} else {
		b.measuring = false
	}
}
