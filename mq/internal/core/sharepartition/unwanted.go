package sharepartition

import (
	"cmp"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// An event that no filter selects is skipped, but a job must not vanish (R44). So a job queue admits every record,
// and makes dead letters of those that no receiver wants.
//
// A service's workers start one after the other, so each such job first waits for Settings.Grace:
//
//  1. The first fetch that passes over a job dates it (entry.graceFrom). The date is saved, so that workers which run
//     only briefly still end the wait.
//  2. While the period runs, the job stays free, and fetches exclude it as they do another worker's job.
//  3. When the oldest job's period is over, Tick gives up all jobs that are due. A later Partition does so at a fetch.

// isJob reports whether an entry belongs to a job queue, or has waited in one before an event queue took the name.
func (p *Partition) isJob(e *entry) bool { return p.settings.KeepsUnwanted || e.graceFrom != 0 }

// beginGrace dates a job that has no date yet, or one from before the clock was set back. It reports whether it has.
// Dates are rounded up, so that neighbours share a Run, and step 3 is rare.
func (p *Partition) beginGrace(now int64, e *entry) bool {
	step := max(min(p.settings.Grace, share.WaitMax)/share.GraceSteps, 1)
	from := max((now+step-1)/step*step, 1)
	if !p.isJob(e) || (e.graceFrom != 0 && e.graceFrom <= from) {
		return false
	}
	e.graceFrom = from
	return true
}

// awaitWorker leaves an unwanted job for a worker that has yet to start. It returns false if the grace period is over,
// or if the job would block its key or take one of the entries that are kept for wanted jobs.
func (p *Partition) awaitWorker(now int64, f *Fetch, e *entry) bool {
	isFarBack := p.entryIndex(e.offset)-p.goneCount >= p.settings.PendingLimit()/2
	if !p.isJob(e) || e.isChained() || isFarBack {
		return false
	}
	if p.beginGrace(now, e) {
		p.saveEntry(e)
	}
	if p.graceEnd(e.graceFrom) <= now {
		return false
	}

	p.exclude(f, e)
	e.awaitsWorker = true
	p.selection.noteGrace(e.graceFrom)
	return true
}

func (s *selection) noteGrace(from int64) {
	s.oldestGraceFrom = min(cmp.Or(s.oldestGraceFrom, from), from)
}

// reviewGraceDates makes the next fetch look at the waiting jobs again, since their dates may now lie too far ahead.
func (p *Partition) reviewGraceDates() {
	if p.selection.oldestGraceFrom != 0 {
		p.forgetExclusions()
	}
}

// endGracePeriods is step 3. If the filters have changed or the queue is paused, it leaves the jobs to the next fetch.
func (p *Partition) endGracePeriods(now int64) {
	if p.selection.settingsHash != p.settings.ConfigsHash || p.settings.Paused {
		p.forgetExclusions()
		return
	}

	p.selection.oldestGraceFrom = 0
	for i := range p.entries {
		e := &p.entries[i]
		deliverable := e.phase == free || e.phase == retryable || e.phase == queued
		if !e.awaitsWorker || !deliverable {
			continue
		}
		if p.graceEnd(e.graceFrom) <= now {
			p.rejectUnwanted(e)
		} else {
			p.selection.noteGrace(e.graceFrom)
		}
	}

	p.pruneFree()
	if p.rotation != nil { // no fetch takes from the lanes of unwanted jobs
		p.rotation.prune(func(offset int64) bool {
			e := p.findEntry(offset)
			return e != nil && e.phase == queued
		})
	}
}

func (p *Partition) rejectUnwanted(e *entry) {
	p.reasons[e.offset] = ReasonUnwanted
	p.setFate(e, share.Rejected, noDue)
}

// graceEnd returns the end of the grace period with a date, or Never for the date 0.
func (p *Partition) graceEnd(from int64) int64 {
	if from == 0 {
		return share.Never
	}
	return p.Date.Correct(from) + min(p.settings.Grace, share.WaitMax)
}
