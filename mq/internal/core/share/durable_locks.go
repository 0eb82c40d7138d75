package share

import "math"

// A durable lock holds across leaders: the next one must not deliver the record before the lock has ended. Saving each
// renewal would cost a long job a write every few seconds. Instead:
//
//  1. The first renewal is saved, with the lock's duration in Run.Renewal.
//  2. A later one is granted when the caller has confirmed that no other leader was elected before the request arrived.
//  3. The next leader waits for that whole duration from its own start, which is after all those requests.
//
// Earlier releases lack step 3, so every renewal is saved until all brokers have the feature LongJobs.

// extendLock gives a lock its full time. It returns the change that has to be saved before the member is told, or 0.
func (p *Partition) extendLock(now int64, e *entry) (change int64) {
	e.due = now + p.settings.LockDuration
	p.wakeAt = min(p.wakeAt, e.due)
	if !p.settings.DurableLocks {
		return 0
	}
	renewalIsSaved := p.settings.LongJobs && int64(e.renewal) == p.settings.LockDuration
	if renewalIsSaved {
		p.needsConfirmation = true
		return p.sentChange + 1
	}
	return p.saveEntry(e)
}

// renewLock is extendLock at a member's request.
func (p *Partition) renewLock(now int64, e *entry) (change int64) {
	change = p.extendLock(now, e)
	if p.settings.DurableLocks && p.settings.LongJobs {
		e.renewal = int32(min(p.settings.LockDuration, math.MaxInt32))
	}
	return change
}

// OnlyConfirms reports whether the next change has nothing to store. If the caller confirms after Change that the
// broker still leads, it may call Saved without the Store. The Store's numbers then leave that change out.
func (p *Partition) OnlyConfirms() bool {
	entriesUnchanged := len(p.alsoToSave) == 0 && p.firstUnread == p.sentFirstUnread
	announcesWindow := p.window.size+p.window.demand > 0 // see suspect_window.go
	return entriesUnchanged && !announcesWindow && !p.needsSave
}

// inheritRenewedLock makes an entry wait out the renewals that the last leader has not saved. The end is saved, so that
// the wait does not begin again with each leader.
func (p *Partition) inheritRenewedLock(now int64, e *entry, renewal int64) {
	if renewal == 0 {
		return
	}
	e.due = max(e.due-e.since, now+renewal) // since is how far the clock was set back
	e.since = 0
	if e.asOf != 0 {
		e.asOf = now
	}
	p.saveEntry(e)
}
