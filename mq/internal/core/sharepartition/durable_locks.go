package sharepartition

import "math"

// A member locks each record that it is handed, and renews the lock while its job runs. A durable lock also holds
// across a change of leader: the next leader must not deliver the record before the lock has ended. So the lock's end
// (entry.due) is saved in the Store, which keeps the group's state, before the member is told. Each such save is a
// numbered "change", and p.sentChange+1 is the number of the next one.
//
// Saving each renewal would cost a long job a write every few seconds. Instead, for a lock of 30 s:
//
//  1. The first renewal is saved, together with the 30 s (entry.renewal, stored as Run.Renewal). That tells the next
//     leader that the lock may have been renewed beyond its stored end.
//  2. A later renewal need not be written. The member still waits for a change, but for that change the caller only
//     confirms that no other leader was elected before the request arrived (OnlyConfirms).
//  3. So every granted renewal arrived before the next leader began. That leader holds the record back for 30 s from
//     its own start, which outlasts them all (inheritRenewedLock).

// extendLock gives a lock its full time. It returns the change that has to be saved before the member is told, or 0.
func (p *Partition) extendLock(now int64, e *entry) (change int64) {
	e.due = now + p.settings.LockDuration
	p.wakeAt = min(p.wakeAt, e.due)
	if !p.settings.DurableLocks {
		return 0
	}
	renewalIsSaved := int64(e.renewal) == p.settings.LockDuration
	if renewalIsSaved {
		p.needsConfirmation = true
		return p.sentChange + 1
	}
	return p.saveEntry(e)
}

// renewLock is extendLock at a member's request.
func (p *Partition) renewLock(now int64, e *entry) (change int64) {
	change = p.extendLock(now, e)
	if p.settings.DurableLocks {
		e.renewal = int32(min(p.settings.LockDuration, math.MaxInt32))
	}
	return change
}

// OnlyConfirms reports whether the next change has nothing to store. If the caller confirms after Change that the
// broker still leads, it may call Saved without the Store. The Store's numbers then leave that change out.
func (p *Partition) OnlyConfirms() bool {
	// No entry is listed for saving, and the group has read no further since the last change.
	entriesUnchanged := len(p.alsoToSave) == 0 && p.firstUnread == p.sentFirstUnread
	// A change may also announce a window: how many more records the leader may hand out without another save. The next
	// leader needs that number after a crash, so such a change must really be stored.
	announcesWindow := p.window.size+p.window.demand > 0
	return entriesUnchanged && !announcesWindow && !p.needsSave && !p.hasUnsentAccepts()
}

// inheritRenewedLock is step 3, for an entry that a new leader has just loaded. renewal is the stored Run.Renewal. The
// new end of the wait is saved, so that the wait does not begin again with each leader.
func (p *Partition) inheritRenewedLock(now int64, e *entry, renewal int64) {
	if renewal == 0 {
		return
	}
	// In a loaded entry, since is how far the clock was set back after due was chosen, and asOf, if set, is the date
	// that the clock showed at that time. The new due goes by the present clock, so both start afresh.
	e.due = max(e.due-e.since, now+renewal)
	e.since = 0
	if e.asOf != 0 {
		e.asOf = now
	}
	p.saveEntry(e)
}
