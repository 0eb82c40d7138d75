package sharepartition

import (
	"slices"
	"unique"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file serves administrators: it lists a partition's running and retrying records with their last errors, and ends
// the wait before a retry on request.
//
// A Partition has an entry for each unfinished record. A running record's entry is in the phase locked. An entry in the
// phase waiting is not delivered before its due time, for one of three reasons:
//
//   - A handler has failed, and the record backs off before its retry. Only this wait may be cut short.
//   - The entry is reserved: its member has lost the lock with a leader or a connection, and may reclaim it.
//   - The group saves its locks (DurableLocks), and a member may still hold one from the previous leader.
//
// A suspect that waits because of crashes is in the phase free, but is listed as retrying. Its wait may be cut short,
// which also clears its count of crashes.

// deliveryStats is what a Partition remembers of past deliveries, for administrators.
type deliveryStats struct {
	dropped               int64 // records given up without a dead letter, or removed from the log unfinished
	handled, failed       int64 // deliveries since NewPartition
	duplicates, coalesced int64 // records skipped since NewPartition
	// lastErrors is by offset. In an outage thousands of records fail with the same text, which they then share.
	lastErrors map[int64]unique.Handle[string]
}

// note records a member's verdict on a record. It is no failure if the offset has no record (Gap), or if the member
// gives the record back unhandled (Untouched).
func (o *deliveryStats) note(offset int64, verdict int8, remark *share.Remark) {
	if verdict == share.Accept {
		o.handled++
		return
	}
	if verdict != share.Gap && !remark.Untouched {
		o.noteFailure(offset, remark.Reason)
	}
}

func (o *deliveryStats) noteFailure(offset int64, text string) {
	o.failed++
	o.setLastError(offset, text)
}

// Attempt is the present or the next delivery of a record.
type Attempt struct {
	Offset int64
	// At is when the delivery began, or is due.
	At int64
	// Deliveries counts the deliveries that have begun.
	Deliveries int
	// LastError is "" unless a delivery has failed. For a suspect that waits, it says for what.
	LastError string
}

// Running returns the first n records from an offset on that are locked, or reserved for the member that had the lock.
func (p *Partition) Running(from int64, n int) (list []Attempt) {
	for i := p.entryIndex(from); i < len(p.entries) && len(list) < n; i++ {
		switch e := &p.entries[i]; {
		case e.phase == locked:
			list = append(list, Attempt{e.offset, e.since, int(e.deliveries) + 1, p.stats.lastError(e.offset)})
		case e.awaitsItsHolder() && !e.cancelled:
			list = append(list, Attempt{e.offset, p.reservedSince(e), e.begunDeliveries(), p.stats.lastError(e.offset)})
		}
	}
	return list
}

// begunDeliveries is Attempt.Deliveries for an entry that awaits its holder. It may be one too low after the first
// delivery, since an entry does not record whether the interruption has counted.
func (e *entry) begunDeliveries() int { return max(int(e.deliveries), 1) }

// reservedSince returns about when an entry's reservation began. The start of its delivery is not saved.
func (p *Partition) reservedSince(e *entry) int64 {
	if p.settings.DurableLocks {
		return p.dueOf(e) - p.settings.LockDuration
	}
	return p.dueOf(e) - p.reservationOf(e)
}

// Retrying returns the first n records from an offset on that wait for their next delivery.
func (p *Partition) Retrying(now, from int64, n int) (list []Attempt) {
	for i := p.entryIndex(from); i < len(p.entries) && len(list) < n; i++ {
		e := &p.entries[i]
		backsOff := e.phase == waiting && !e.reserved() && !e.cancelled
		if backsOff || p.waitsForCrashes(e) {
			list = append(list, p.nextAttempt(now, e))
		}
	}
	return list
}

// nextAttempt describes the delivery that an entry waits for.
func (p *Partition) nextAttempt(now int64, e *entry) Attempt {
	a := Attempt{e.offset, p.waitEnd(e), int(e.deliveries), p.stats.lastError(e.offset)}
	if p.waitsForCrashes(e) {
		a.LastError = p.crashWaitReason(now, e)
	}
	return a
}

// waitEnd returns when an entry's backoff, reservation or wait after crashes is over.
func (p *Partition) waitEnd(e *entry) int64 {
	if p.waitsForCrashes(e) {
		return p.crashWaitEnd(e)
	}
	return p.dueOf(e)
}

// RetryNow ends the wait of the chosen records, and clears their counts of crashes. It returns how many there were, and
// the number of the change (the write to the Store) for which the caller must wait before it reports success.
func (p *Partition) RetryNow(now int64, chosen func(offset int64) bool) (retried, change int64) {
	for i := range p.entries {
		e := &p.entries[i]
		if p.waitsForCrashes(e) && chosen(e.offset) {
			e.crashes = 0
			p.setFate(e, share.Open, noDue) // as after a release, the record is free again once that is saved
			retried++
		}
		backsOff := e.phase == waiting && !e.reserved()
		if backsOff && !p.mayHaveDurableLock(now, e) && chosen(e.offset) {
			e.crashes = 0
			e.due = now
			p.alsoToSave = append(p.alsoToSave, e.offset)
			if p.rotation != nil {
				p.rotation.resume(e.key)
			}
			p.enterPhase(now, e)
			retried++
		}
	}
	p.pruneFree()
	slices.Sort(p.freeOffsets)
	return retried, p.ForceChange()
}

// mayHaveDurableLock reports whether a waiting record may still be running under a lock from an earlier leader. A lock
// and a backoff are saved alike, as a due time, so a new leader cannot tell them apart. The wait is certainly a backoff
// only if this leader has delivered the record itself (it has a holder), or if it ends later than any lock could.
func (p *Partition) mayHaveDurableLock(now int64, e *entry) bool {
	return p.settings.DurableLocks && e.holder == 0 && p.dueOf(e) <= now+p.settings.LockDuration
}
