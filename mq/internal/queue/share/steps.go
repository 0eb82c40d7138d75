package share

import "slices"

// A Partition uses the wall clock (the date), since its times are stored and compared with timestamps. When the date
// steps (jumps), the caller calls Step. Locks keep their remaining duration. Retry waits and duplicate windows are
// shortened by a forward step, since the machine may have been suspended, and are never lengthened by a backward step.

// AheadMax is by how many milliseconds a stored date may lie in the future before the clock counts as set back.
const AheadMax = 2000

// Step tells the partition that the date has stepped by the given number of milliseconds. The caller calls Step before
// it passes the new date to any other method.
func (p *Partition) Step(by int64) {
	p.clockLevel += by
	p.recentIDs.step(by)
	for i := range p.entries {
		e := &p.entries[i]
		if e.phase == locked {
			e.due, e.since = e.due+by, e.since+by
		}
		if e.phase == locked || e.phase == waiting {
			p.wakeAt = min(p.wakeAt, p.dueOf(e))
		}
		durableLock := e.phase == locked && p.settings.DurableLocks
		stored := e.phase == waiting || e.phase == saving || durableLock
		if stored && e.fate == Open && e.due != 0 {
			p.alsoToSave = append(p.alsoToSave, e.offset)
			p.needsSave = true
		}
	}
}

// dueOf returns an entry's due time, made earlier by as much as the clock was set back since that time was chosen. The
// entry keeps its original due time, which applies again if the clock is set forward to where it was.
func (p *Partition) dueOf(e *entry) int64 {
	if e.phase == locked || e.fate != Open || e.due == 0 {
		return e.due
	}
	return max(e.due+min(p.clockLevel-e.since, 0), 1)
}

// dueEarlier returns the state with its locks and retries due the given number of milliseconds earlier.
func (s *State) dueEarlier(by int64) State {
	out := *s
	out.Runs = slices.Clone(s.Runs)
	for i := range out.Runs {
		if r := &out.Runs[i]; r.Fate == Open && r.Due != 0 {
			r.Due = max(r.Due-by, 1)
		}
	}
	return out
}

// TTL returns the record's time to live in milliseconds, or 0.
func (r *Record) TTL() int64 { return queueHeadersOf(r, "").ttl }
