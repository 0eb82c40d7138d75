package share

// An event that no filter selects is skipped, but a job must not vanish (R44). So a job queue admits every record,
// and makes dead letters of those that no receiver wants.
//
// A service's workers start one after the other, so each such job first waits for Settings.Grace:
//
//  1. The first fetch that finds the job unwanted saves it like a retry that is due now, with ReasonUnwanted as its
//     last error. The wait thus outlasts a restart, and a worker that wants the job gets it at once.
//  2. The next fetch leaves the job to other members, and sets entry.awaitsWorker.
//  3. Tick, or the first fetch of a later Partition, gives the job up when the grace period has passed.

// mayAwaitWorker reports whether an unwanted job gets a grace period. Such jobs block no key, and leave half of the
// partition's entries to the others.
func (p *Partition) mayAwaitWorker(e *entry) bool {
	blocksOthers := e.isChained() || p.entryIndex(e.offset) >= p.settings.PendingLimit()/2
	return p.settings.keepsUnwanted && !e.hadWorker && !blocksOthers
}

// awaitWorker takes steps 1 and 2. It reports whether the entry stays free.
func (p *Partition) awaitWorker(now int64, f *Fetch, e *entry) (staysFree bool) {
	if p.stats.lastError(e.offset) != ReasonUnwanted {
		p.stats.setLastError(e.offset, ReasonUnwanted)
		p.setFate(e, Open, now)
		return false
	}
	p.exclude(f, e)
	e.awaitsWorker = true
	return !p.endGraceIfDue(now, e)
}

// endWaitForWorker removes the traces of step 1 from a record that is being delivered.
func (p *Partition) endWaitForWorker(e *entry) {
	if e.due != noDue && p.stats.lastError(e.offset) == ReasonUnwanted {
		delete(p.stats.lastErrors, e.offset)
		e.awaitsWorker = false
	}
}

// isUnwanted reports whether an entry could be delivered, and is known to match none of the present filters.
func (p *Partition) isUnwanted(e *entry) bool {
	deliverable := e.phase == free || e.phase == retryable || e.phase == queued
	return e.awaitsWorker && deliverable && p.selection.settingsHash == p.settings.configsHash
}

// endGraceIfDue is step 3. It reports whether the job is given up, and otherwise schedules a Tick for that.
func (p *Partition) endGraceIfDue(now int64, e *entry) (ended bool) {
	if waited := now - p.dueOf(e); waited < p.settings.Grace {
		p.wakeForWait(now + min(p.settings.Grace-waited, waitMax))
		return false
	}
	p.rejectUnwanted(e)
	return true
}

func (p *Partition) rejectUnwanted(e *entry) {
	p.reasons[e.offset] = ReasonUnwanted
	p.setFate(e, Rejected, noDue)
}

// admits is anyReceiverWants, but also admits the unwanted records of a job queue.
func (s *Settings) admits(r *Record, headers queueHeaders) (g Guarantees, admitted bool) {
	g, wanted := s.anyReceiverWants(r, headers)
	return g, wanted || s.keepsUnwanted
}
