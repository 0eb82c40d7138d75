package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A member may be ten minutes into a job when the partition's leader fails. The lock was in that leader's memory, so
// the next leader would give the record to a second member. To prevent that, the first member reclaims its lock:
//
//  1. The leader saves its state of a locked record, the entry, with a Claimant that names the member.
//  2. The next leader loads the entry, and reserves it: for ReclaimWait, no other member gets the record. If the
//     lock was saved with its end (a durable lock), the reservation lasts until then.
//  3. The member sends that leader its Lock, and Reclaim locks the record for it again. That also works after the wait,
//     until the record is delivered again.
//
// If the record goes to another member instead, its entry is saved first, so that the old claimant cannot reclaim it.
//
// A leader cannot tell a member's death from a broken connection. So it reserves that member's records in the same way.
//
// A member that is cut off runs its job until its lock ends. So a record that must run apart from others is reserved
// for as long as that lock can last (waitsOutLock):
//
//	after                  an ordinary record is reserved   one that must run apart
//	a broken connection    for ReclaimWait                  until its lock ends
//	a change of leader     for ReclaimWait                  for a whole lock, and the last leader's Overstay

// claimantOf returns the claimant of the records that a fetch locks, or 0 if their locks cannot be reclaimed.
func (p *Partition) claimantOf(f *Fetch) share.Claimant {
	if p.settings.Renew && f.Mode != share.Plain {
		return f.Claimant
	}
	return 0
}

// reserved reports whether an entry waits for its claimant, and not for a retry.
func (e *entry) reserved() bool { return e.phase == waiting && e.claimant != 0 }

// awaitsItsHolder reports whether an entry is reserved for a known member, which may still be running the job.
func (e *entry) awaitsItsHolder() bool { return e.reserved() && e.claimant != share.AnyClaimant }

// waitsOutLock reports whether an entry stays reserved until its claimant's lock must have ended. That holds for a
// version, and for a record that is ordered or counts towards its key's KeyConcurrency. It also holds for a cancelled
// record, whose canceller waits until the handler can send no successor.
func (p *Partition) waitsOutLock(e *entry) bool {
	hasKey := e.key != 0 && e.key != share.Keyless
	keyIsLimited := e.link == share.UntilFinished || p.settings.KeyConcurrency > 0
	runsApart := e.name != noName || (hasKey && keyIsLimited)
	return (runsApart || e.cancelled) && !p.settings.OwnNetwork
}

// lostLockEnd returns until when a claimant that is cut off may believe in its lock, for an entry whose reservation
// ends before that. Otherwise it returns 0. The saved end of the reservation tells, so the result outlasts a leader.
func (p *Partition) lostLockEnd(e *entry) int64 {
	wasReserved := e.claimant != 0 && e.phase != locked && e.due > noDue+1 // see suspectInWindow
	if !wasReserved || p.waitsOutLock(e) || p.settings.DurableLocks || p.settings.OwnNetwork {
		return 0
	}
	return p.dueOf(e) - p.ordinaryReservation() + p.longestReservation()
}

// reserveUntil reserves an entry that has just been cancelled, even if its ordinary reservation is over.
func (p *Partition) reserveUntil(now int64, e *entry, end int64) {
	e.due = end
	e.since = p.clockLevel
	e.asOf = p.Date.AsOf()
	if e.phase == free || e.phase == queued {
		p.enterPhase(now, e)
	}
}

// noteLostLock is for an entry that is about to be delivered again. A cancellation must still wait for its claimant.
func (p *Partition) noteLostLock(now int64, e *entry, next share.Claimant) {
	end := p.lostLockEnd(e)
	if end <= now || e.claimant == next {
		return
	}
	if p.lostLocks == nil {
		p.lostLocks = map[int64]int64{}
	}
	p.lostLocks[e.offset] = p.steady(end)
	p.wakeForWait(end)
}

// endLostLocks forgets the lost locks that have ended, and schedules a Tick for the others.
func (p *Partition) endLostLocks(now int64) {
	for offset, end := range p.lostLocks {
		if end <= p.steady(now) {
			delete(p.lostLocks, offset)
		} else {
			p.wakeForWait(end + p.clockLevel)
		}
	}
}

// hasLostLock reports whether a record was delivered again, and an earlier member may still believe in its lock.
func (p *Partition) hasLostLock(offset int64) bool {
	_, has := p.lostLocks[offset]
	return has
}

// ordinaryReservation returns for how long a record is reserved, unless it waits out its lock.
func (p *Partition) ordinaryReservation() int64 {
	return min(share.ReclaimWait, p.settings.LockDuration)
}

// longestReservation returns for how long after a new leader's start a lock from the last leader may hold.
func (p *Partition) longestReservation() int64 { return p.settings.LockDuration + p.settings.Overstay }

// reservationOf returns for how long a new leader reserves an entry.
func (p *Partition) reservationOf(e *entry) int64 {
	if p.waitsOutLock(e) {
		return p.longestReservation()
	}
	return p.ordinaryReservation()
}

// reserveInherited reserves an entry that the last leader had locked. The end is saved, so that leaders that come and
// go do not keep the record from everybody.
func (p *Partition) reserveInherited(now int64, e *entry) {
	if e.claimant != 0 && e.due == noDue && e.fate == share.Open { // the record is unfinished, and has no saved end to wait for
		e.due = now + p.reservationOf(e)
		p.saveEntry(e)
	}
}

// reserveLocked makes of a locked entry what a new leader would load and reserve. Reclaim takes the crash back.
func (p *Partition) reserveLocked(now int64, e *entry) {
	p.interrupt(e)
	delete(p.cancelledLocks, e.offset)
	lockEnd := e.due
	e.due = now + p.ordinaryReservation()
	if p.waitsOutLock(e) {
		e.due = max(e.due, lockEnd)
	}
	e.since = p.clockLevel
	e.asOf = p.Date.AsOf()
	p.saveEntry(e)
	p.enterPhase(now, e)
}

// ReclaimReadOffset reports whether the log must be read before the record at offset can be reclaimed, and from where.
// The caller reads a page of records there, and passes it to ReadForReclaim. The first read that applies is next:
//
//  1. From idsReadTo, before read 2 or 3: a new leader rereads old records for the ids that detect duplicates.
//  2. From starvedAt, if the entry is starved: with order by key, the next records of its key must be read first.
//  3. From firstUnread, if the record has no entry yet: the last leader handed it out unsaved (see AnyClaimant).
func (p *Partition) ReclaimReadOffset(offset int64) (int64, bool) {
	e := p.findEntry(offset)
	isStarved := e != nil && e.phase == starved
	switch {
	case isStarved && p.rereadsIDs(): // read 1
		return p.idsReadTo, true
	case isStarved: // read 2
		return p.backlogs.starvedAt(), true
	}

	// Read 1 or 3: once read 1 is done, idsReadTo equals firstUnread. The records that the last leader may have handed
	// out unsaved end at suspectsEnd. A group that is AtLimit has no space for their entries.
	unreadInWindow := offset >= p.firstUnread && offset < p.window.suspectsEnd
	return p.idsReadTo, unreadInWindow && !p.AtLimit()
}

// ReadForReclaim reads the page that ReclaimReadOffset has just asked for.
func (p *Partition) ReadForReclaim(now, offset int64, page *share.Page) {
	if offset < p.firstUnread && !p.rereadsIDs() { // read 2
		p.refillBacklogs(page)
		return
	}
	p.ReadAhead(now, page, p.window.suspectsEnd) // read 1 or 3
}

// reclaimableBy reports whether a member's lock is that of the entry's last delivery. e.deliveries counts the
// deliveries that have ended: during the third one it is 2, and lock.Count is 3.
func (e *entry) reclaimableBy(claimant share.Claimant, lock share.Lock) bool {
	undecided := e.phase == waiting || e.phase == queued || e.phase == free || e.phase == locked
	if !undecided || claimant == 0 || !lock.Reclaimable() {
		return false
	}
	if e.claimant == share.AnyClaimant {
		return e.deliveries == lock.Count-1
	}
	// A stored state may count the running delivery as ended, in case of a crash.
	savedAsInterrupted := e.phase != locked && e.deliveries == lock.Count
	return e.claimant == claimant && (e.deliveries == lock.Count-1 || savedAsInterrupted)
}

// Reclaim gives h, a member's session, the lock that the member had from an earlier leader or session. It returns the
// number of the change that has to be saved before the member is told, or false if the delivery is over. It may be
// repeated.
func (p *Partition) Reclaim(now int64, h Holder, claimant share.Claimant, r share.Reclaim) (change int64, granted bool) {
	e := p.findEntry(r.Offset)
	if e == nil || !p.settings.Renew || !e.reclaimableBy(claimant, r.Lock) {
		return 0, false
	}

	if i, isFree := slices.BinarySearch(p.freeOffsets, e.offset); isFree {
		p.freeOffsets = slices.Delete(p.freeOffsets, i, i+1)
	}
	if e.phase != locked {
		p.lockCount++
		e.phase = locked
		e.since = now
		// The stored state may count this delivery as ended by a crash. It is still running, so undo that.
		e.deliveries = r.Count - 1
		e.crashes = min(e.crashes, r.Crashes)
	}
	if p.rotation != nil {
		p.setSlot(e, running)
	}
	e.holder = h
	e.claimant = claimant
	e.mode = share.StopAtSuspect // any mode that counts crashes
	e.jobRule = p.suspects.jobQueue
	p.NoteEarlierRun(e.offset) // even a lock of this leader epoch may be from an earlier Partition

	if e.cancelled {
		p.noteCancelledLock(e)
	}
	p.extendLock(now, e)
	return p.saveEntry(e), true
}

// DetachLocks takes the locks that can be reclaimed from a session, so that Leave does not end them. They last until
// they are reclaimed or expire.
func (p *Partition) DetachLocks(h Holder) {
	for i := range p.entries {
		if e := &p.entries[i]; e.heldBy(h) && e.claimant != 0 {
			e.holder = 0
		}
	}
}
