package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// A Partition uses the wall clock (the date), since its times are stored and compared with timestamps. When the date
// steps (jumps), locks keep their remaining duration (Step). Some also do when the process was frozen (Paused).
//
// A retry's wait ends at its stored date, or when its duration has passed, whichever comes first:
//
//   - A forward step shortens the wait, since the machine may have been suspended for that time.
//   - A backward step moves the end of the wait in memory only, since the new date may be the wrong one.
//   - The correction of a slow clock, as after a boot without a battery, moves the waits that began under that clock.
//
// For example, a retry begins a wait of 10 minutes at 12:00, so its due time is 12:10. At once the clock steps:
//
//	step                                   stored due time  the retry comes
//	forward to 13:00                       12:10            at once
//	back to 11:00                          12:10            at 11:10 (dueOf)
//	to 13:00, which corrects a slow clock  13:10            at 13:10 (CorrectWait)
//
// In the last two cases the wait also stores an "asOf": a reading of the clock that chose the due time. From due 12:10
// and asOf 12:00, a leader with any clock can tell that at most 10 minutes are left.

// Step tells the partition that the date has stepped by the given number of milliseconds. The caller sets Date, and
// calls Step before it passes the new date to any other method.
func (p *Partition) Step(by int64) {
	p.clockLevel += by           // the sum of all steps
	p.stepWindow(by)             // moves the time until which members may reclaim an earlier leader's locks
	p.recentIDs.step(by, p.Date) // the message ids that detect duplicates have dates too
	p.reviewGraceDates()
	for _, end := range p.lostLocks {
		p.wakeForWait(end + p.clockLevel)
	}

	for i := range p.entries {
		e := &p.entries[i]                          // the state of one record
		if e.fate != share.Open || e.due == noDue { // the record is finished or given up, or has neither a lock nor a wait
			continue
		}

		if e.phase == locked { // the lock lasts from e.since until e.due
			e.due += by
			e.since += by
		} else {
			p.stepWait(e)
		}
		p.wakeAt = min(p.wakeAt, p.dueOf(e))
		p.saveEntry(e)
	}
}

// stepWait adjusts the wait of an entry that is not locked, after a step.
func (p *Partition) stepWait(e *entry) {
	if due, asOf := p.Date.CorrectWait(e.due, e.asOf); due != e.due { // a slow clock was corrected
		e.due = due
		e.asOf = asOf
		e.since = p.clockLevel // in a waiting entry, since is the sum of the steps before the wait
	}

	// The next leader will not have seen a backward step. So store what the clock would show now without the step:
	// 12:00 in the example above. A leader that loads this asOf at 11:00 finds the step from it (setBackSince).
	if setBack := p.setBackDuringWait(e); setBack > 0 && e.asOf == 0 {
		e.asOf = p.Date.Now + setBack
	}
}

// setBackDuringWait returns by how much the clock was set back, in sum, since an entry began to wait. In a waiting
// entry, since is not a date but the clockLevel at that time.
func (p *Partition) setBackDuringWait(e *entry) int64 { return max(e.since-p.clockLevel, 0) }

// dueOf returns an entry's due time, made earlier by as much as the clock was set back since that time was chosen. The
// entry keeps its original due time, which applies again if the clock is set forward to where it was.
func (p *Partition) dueOf(e *entry) int64 {
	if e.phase == locked || e.fate != share.Open || e.due == noDue {
		return e.due
	}
	return max(e.due-p.setBackDuringWait(e), noDue+1) // noDue itself would mean that there is no wait
}

// setBackSince returns by how much the clock was set back since it showed a stored date, at least.
func setBackSince(stored, now int64) int64 {
	if stored <= now+share.AheadMax {
		return 0
	}
	return stored - now
}

// InProcess is set in a Holder, the id under which a member locks records, if the member runs in the broker's process.
const InProcess Holder = 1 << 63

// Paused extends the locks of in-process members after the whole process was frozen for so many milliseconds. Those
// members had no chance to renew.
func (p *Partition) Paused(millis int64) {
	for i := range p.entries {
		e := &p.entries[i]
		if e.phase != locked || e.holder&InProcess == 0 {
			continue
		}

		e.due += millis
		e.since += millis
		if p.settings.DurableLocks {
			p.saveEntry(e)
		}
	}
}
