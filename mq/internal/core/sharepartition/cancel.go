package sharepartition

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A cancelled record is never delivered again. But it cannot always be finished at once: in a queue that keeps order by
// key, that would start the key's next record while a handler still runs this one. So Cancel marks the record's entry,
// its state in memory, and has the mark stored by the next change, a numbered save. Then it goes by who has the record:
//
//   - A member holds its lock. The lock stays, and the record is finished however the delivery ends. Responses tell the
//     member of the cancellation (cancelledLocks), until the member confirms it in a renewal of the lock.
//   - A member may still run it under a lock from an earlier leader or session (mayBeRunning, lostLockEnd). It is
//     finished when that is over.
//   - No member has it. It is finished now or, if it waits behind its key, when its turn comes (setFateWhenFree).

// Capacity returns how many more unfinished records the group can keep track of.
func (p *Partition) Capacity() int { return p.settings.PendingLimit() - p.tracked() }

// Cancel cancels records, and returns their number and the change that saves this. It ignores records that are already
// finished or cancelled. refusal is about the first record that cannot be cancelled. Only a record with an entry can
// be cancelled, so the caller first calls ReadAhead, as far as Capacity allows.
func (p *Partition) Cancel(now int64, targets []Target) (cancelled, change int64, refusal error) {
	change = p.ForceChange()
	for _, t := range targets {
		e := p.findEntry(t.Offset)
		if e == nil || e.fate != share.Open || e.cancelled { // Open: still to be delivered
			refusal = cmp.Or(refusal, p.cancelRefusal(now, t))
			continue
		}

		cancelled++
		lostLockEnd := p.lostLockEnd(e)
		e.cancelled = true
		p.alsoToSave = append(p.alsoToSave, e.offset)
		if e.phase == locked {
			p.noteCancelledLock(e)
		} else if lostLockEnd > now {
			p.reserveUntil(now, e, lostLockEnd)
		} else if !p.mayBeRunning(now, e) {
			p.setFateWhenFree(e, share.Done)
		}
	}
	p.unlistFinished(targets)
	return cancelled, change, refusal
}

// CancelRetryingVersions cancels the targets that are versions and await a retry, and returns their number. The caller
// calls it before ReadAhead, since reading a newer version would make a dead letter of such a target.
func (p *Partition) CancelRetryingVersions(now int64, targets []Target) (cancelled int64) {
	retrying := slices.DeleteFunc(slices.Clone(targets), func(t Target) bool {
		e := p.findEntry(t.Offset)
		return e == nil || e.name == noName || e.phase != waiting
	})
	hasUnread := slices.ContainsFunc(targets, func(t Target) bool { return t.Offset >= p.firstUnread })
	if len(retrying) > 0 && hasUnread {
		cancelled, _, _ = p.Cancel(now, retrying) // it refuses no waiting entry
	}
	return cancelled
}

// unlistFinished takes the finished targets off the lists from which fetches take records. For a single free one, which
// is the usual case, it need not visit the others.
func (p *Partition) unlistFinished(targets []Target) {
	if len(targets) == 1 {
		i, listed := slices.BinarySearch(p.freeOffsets, targets[0].Offset)
		if listed && p.entryAt(targets[0].Offset).phase != free {
			p.freeOffsets = slices.Delete(p.freeOffsets, i, i+1)
			return
		}
	}
	p.pruneFree()
}

// cancelRefusal returns why Cancel cannot mark a record, or nil if the record needs no mark.
func (p *Partition) cancelRefusal(now int64, t Target) error {
	status, _ := p.StatusOf(now, t)
	switch e := p.findEntry(t.Offset); {
	case e != nil && e.overtaken: // it has given way to a newer version, which the caller can still cancel
		return nil
	case status == share.StatusDying:
		return fmt.Errorf("the message at offset %d is already being dead-lettered", t.Offset)
	case status == share.StatusFinished || e != nil: // Cancel has found that entry done or cancelled
		return nil
	case p.inBacklog(t):
		return fmt.Errorf("the message at offset %d waits behind its key among more than %d unfinished messages; cancel it when its turn is nearer",
			t.Offset, backlogThreshold(p.settings))
	}
	return fmt.Errorf("the message at offset %d is not among the first %d unfinished messages; cancel it when its turn is nearer",
		t.Offset, p.settings.PendingLimit())
}

// mayBeRunning reports whether a member may still handle a record that this leader has not locked. A lock from an
// earlier leader shows here as a wait that is not over. The entry is then either reserved for its claimant, the member
// that may ask for the lock again, or waits out a durable lock, which holds across leaders.
func (p *Partition) mayBeRunning(now int64, e *entry) bool {
	return p.dueOf(e) > now && (e.claimant != 0 || p.mayHaveDurableLock(now, e))
}

// noteCancelledLock lists a locked entry with the number of the change that saves its cancellation. CancelledLocks
// reports the entry once that change is saved.
func (p *Partition) noteCancelledLock(e *entry) {
	if p.cancelledLocks == nil {
		p.cancelledLocks = map[int64]int64{}
	}
	p.cancelledLocks[e.offset] = p.ForceChange()
}

// MayStillStart reports whether a member may hold a cancelled record, and has yet to learn of the cancellation. Members
// of other client libraries (the mode Plain) are never told, so they do not count.
func (p *Partition) MayStillStart(offset int64) bool {
	if p.hasLostLock(offset) {
		return true
	}
	e := p.findEntry(offset)
	if e == nil || !e.cancelled {
		return false
	}
	_, unconfirmed := p.cancelledLocks[e.offset]
	return e.reserved() || (unconfirmed && e.mode != share.Plain) // reserved: for its holder under an earlier leader
}

// outranMax bounds Partition.outran.
const outranMax = 1000

// noteOutran notes that a cancelled record has succeeded before its holder knew of the cancellation.
func (p *Partition) noteOutran(offset int64) {
	if len(p.outran) == outranMax {
		p.outran = p.outran[1:]
	}
	p.outran = append(p.outran, offset)
}

// Outran reports whether a cancelled record has succeeded before its holder knew.
func (p *Partition) Outran(offset int64) bool { return slices.Contains(p.outran, offset) }

// HasCancelledLocks reports whether CancelledLocks may return anything, now or after the next save.
func (p *Partition) HasCancelledLocks() bool { return len(p.cancelledLocks) > 0 }

// CancelledLocks returns the offsets that a session holds, and whose cancellation is saved, in any order.
func (p *Partition) CancelledLocks(h Holder) (offsets []int64) {
	for offset, change := range p.cancelledLocks {
		if p.IsSaved(change) && p.entryAt(offset).heldBy(h) {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}
