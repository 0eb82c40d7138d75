package queuehost

// A queue's leader deletes finished records from the start of its log. Deleted records must vanish from the files
// within a minute, for which the log copies the rest of their segment and saves its producers' state. That may write a
// megabyte to delete one small job. So the leader defers a costly deletion until enough finished records share its
// cost. Until then the records stay readable, and their minute has not begun.
//
// The caller computes two numbers of bytes: the cost, which the deletion would write, and the allowance, which grows
// with the number of deleted records. It asks allows, and calls spend after it has deleted. A cost above the allowance
// adds to the debt. A cost below it pays debt off, and adds to the savings.
//
//	the cost beyond the allowance       the deletion happens
//	keeps the debt within debtMax       at once
//	else, is covered by the savings     after two minutes (savingsWaitMillis)
//	else                                after a day (deferMillisMax)
//
// For example, with neither debt nor savings, a deletion that costs 1 MiB waits until it covers 148 jobs, or for a day.
// All times are in milliseconds.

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

// newWriteBudget returns the budget for a leader epoch. Budgets are not stored, and the leader of an earlier epoch may
// have deferred a deletion for almost a day. So in every epoch but 0, the first deletion is allowed at once.
func newWriteBudget(epoch int32) writeBudget {
	if epoch > 0 {
		return writeBudget{deadline: 1} // long past
	}
	return writeBudget{}
}

// allows reports whether a deletion may write cost bytes now. If not, b.deadline says when it may. Further calls can
// bring that deadline forward, but never postpone it.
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
	if b.debt > debtMax { // only its deadline has allowed this deletion
		b.debt = debtMax
		b.savings = 0
	}
}
