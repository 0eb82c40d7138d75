package queuehost

// Deleted records are erased from the files within a minute, which copies the rest of their segment and saves the
// log's producers. That may write a megabyte to delete one small job. So a costly deletion waits until enough finished
// records share its cost. Those records stay readable meanwhile, and the promise on erasure does not apply to them yet.

const (
	// bytesPerRecord is how much a deletion may write for each record of a queue's topic.
	bytesPerRecord = 8 << 10
	// bytesPerDelayRecord is the same for the log of delayed messages, where a message takes up to three records.
	bytesPerDelayRecord = 1 << 10
	// debtMax lets an occasional deletion exceed its allowance, instead of waiting.
	debtMax = 128 << 10
	// deferMillisMax is the longest that a deletion waits.
	deferMillisMax = 24 * 3_600_000
)

// writeBudget decides when a deletion is worth its writes. The zero value has no debt.
type writeBudget struct {
	debt     int64 // by how many bytes deletions have exceeded their allowances
	deadline int64 // when the deferred deletion is allowed in any case; 0 if none is deferred
}

// allows reports whether a deletion may write cost bytes now. If not, it sets the deadline.
func (b *writeBudget) allows(now, cost, allowance int64) bool {
	if b.debt+cost-allowance <= debtMax {
		return true
	}
	if b.deadline == 0 || b.deadline > now+deferMillisMax { // the clock may have been set back
		b.deadline = now + deferMillisMax
	}
	return now >= b.deadline
}

// spend records a deletion.
func (b *writeBudget) spend(cost, allowance int64) {
	b.debt = min(max(b.debt+cost-allowance, 0), debtMax)
	b.deadline = 0
}
