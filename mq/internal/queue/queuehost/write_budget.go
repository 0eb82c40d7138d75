package queuehost

// Deleted records are erased from the files within a minute, which copies the rest of their segment and saves the
// log's producers. That may write a megabyte to delete one small job. So a costly deletion waits until enough finished
// records share its cost. Those records stay readable meanwhile, and the promise on erasure does not apply to them yet.

const (
	// A deletion in a queue's topic may write bytesPerDeletion, and bytesPerRecord for each record.
	bytesPerDeletion = 10 << 10
	bytesPerRecord   = 6 << 10
	// bytesPerDelayRecord is the allowance in the log of delayed messages, where a message takes up to three records.
	bytesPerDelayRecord = 2 << 10
	// debtMax lets an occasional deletion exceed its allowance, instead of waiting.
	debtMax = 128 << 10
	// savingsWaitMillis is how long a deletion waits before it uses what earlier ones have saved.
	savingsWaitMillis = 2 * 60_000
	// deferMillisMax is the longest that a deletion waits.
	deferMillisMax = 24 * 3_600_000
)

// writeBudget decides when a deletion in one log is worth its writes.
type writeBudget struct {
	debt    int64 // by how many bytes recent deletions have exceeded their allowances
	savings int64 // the unused allowances since the last deletion that has waited for its deadline
	// deadline is when the deferred deletion is allowed in any case. It is 0 if none is deferred.
	deadline int64
}

// newWriteBudget returns the budget of a leader. A former leader may have deferred a deletion for almost a day, so the
// first one after an election or a restart is overdue.
func newWriteBudget(epoch int32) writeBudget {
	if epoch > 0 {
		return writeBudget{deadline: 1}
	}
	return writeBudget{}
}

// allows reports whether a deletion may write cost bytes now. If not, it sets the deadline.
func (b *writeBudget) allows(now, cost, allowance int64) bool {
	if b.debt+cost-allowance <= debtMax {
		return true
	}

	deadline := now + deferMillisMax
	if cost <= allowance+b.savings { // so the last jobs of a busy period do not wait for the next period
		deadline = now + savingsWaitMillis
	}
	if b.deadline == 0 || deadline < b.deadline {
		b.deadline = deadline
	}
	return now >= b.deadline
}

// spend records a deletion.
func (b *writeBudget) spend(cost, allowance int64) {
	b.deadline = 0
	b.debt = max(b.debt+cost-allowance, 0)
	b.savings = max(b.savings+allowance-cost, 0)
	if b.debt > debtMax {
		b.debt = debtMax
		b.savings = 0
	}
}
