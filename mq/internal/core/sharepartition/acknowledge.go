package sharepartition

import (
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A member ends each delivery with a verdict, which Kafka calls an acknowledge type. This file checks verdicts and
// applies them to the locked records of a Partition. A verdict takes effect when the next numbered change of the state
// is saved, so the functions return that number for the caller to wait on. unsaved_accepts.go has the one exception.
//
// An entry is an unfinished record, and a Holder is the member's session that has its lock. A verdict sets the entry's
// fate:
//
//	Accept, Gap  Done: the record is finished
//	Release      Open: it is delivered again, at once or after Remark.Wait
//	Reject       Rejected or Expired: it is given up, which may lead to a dead letter
//	Renew        unchanged: the record stays locked
//
// A cancelled record is Done after any verdict but Renew.

// countMax is where delivery counts stop. A durable lock is saved with one more, which is the most that the format
// allows.
const countMax = share.Unlimited - 2

// CheckAcks says what is wrong with the form of one partition's acknowledgements. renews says that the request
// announces renewals.
func CheckAcks(acks []share.Ack, renews bool) error {
	last := int64(-1)
	for _, a := range acks {
		if a.First <= last || a.Last < a.First {
			return fmt.Errorf("offsets %d to %d are out of order", a.First, a.Last)
		}
		if n := int64(len(a.Verdicts)); n != 1 && n-1 != a.Last-a.First {
			return fmt.Errorf("%d acknowledge types for offsets %d to %d", n, a.First, a.Last)
		}
		for _, v := range a.Verdicts {
			unknown := v < share.Gap || v > share.Renew
			if unknown || (v == share.Renew && !renews) {
				return fmt.Errorf("acknowledge type %d is not allowed in this request", v)
			}
		}
		last = a.Last
	}
	return nil
}

// Acknowledge applies all of the acknowledgements, or none. They must have passed CheckAcks. The caller responds to the
// member once IsSaved reports the returned change as saved.
func (p *Partition) Acknowledge(now int64, h Holder, acks []share.Ack) (change int64, code kerr.Code, why string) {
	p.Tick(now)
	for i := range acks {
		if why := p.refusal(h, &acks[i]); why != "" {
			return 0, kerr.InvalidRecordState, why
		}
	}

	acceptsAtOnce := p.SavesAcceptsLater && !p.window.retired
	freeBefore := len(p.freeOffsets)
	for i := range acks {
		a := &acks[i]
		for j := p.entryIndex(a.First); j < len(p.entries) && p.entries[j].offset <= a.Last; j++ {
			e := &p.entries[j]
			if !e.heldBy(h) { // refusal has let this pass, so the verdict is Gap
				continue
			}
			if a.Verdict(e.offset) == share.Renew {
				change = max(change, p.applyRenewal(now, e, &a.Remark))
				continue
			}
			if acceptsAtOnce && a.Verdict(e.offset) == share.Accept {
				p.acceptUnsaved(now, e, a)
				continue
			}
			p.applyVerdict(now, e, a)
			change = p.sentChange + 1 // the next change that goes to the store
		}
	}

	if acceptsAtOnce {
		if len(p.freeOffsets) > freeBefore || p.rotation != nil { // an accept has freed the next record of its key
			slices.Sort(p.freeOffsets)
		}
		p.dropGone()
	}
	return change, kerr.None, ""
}

// applyRenewal extends a lock, and applies the member's report. It returns the change to wait for, or 0.
func (p *Partition) applyRenewal(now int64, e *entry, remark *share.Remark) (change int64) {
	if remark.Cancelled {
		delete(p.cancelledLocks, e.offset) // the member need not be told again
	}
	return p.renewLock(now, e)
}

func (e *entry) heldBy(h Holder) bool { return e.phase == locked && e.holder == h }

// refusal returns why a member may not give these verdicts, or "". A member may report any offset as a gap, but that
// affects only the records that it holds.
func (p *Partition) refusal(h Holder, a *share.Ack) string {
	if len(a.Verdicts) == 1 && a.Verdicts[0] == share.Gap {
		return ""
	}
	i := p.entryIndex(a.First)
	for offset := a.First; offset <= a.Last && offset >= 0; offset++ { // a negative offset has overflowed
		held := false
		if i < len(p.entries) && p.entries[i].offset == offset {
			held = p.entries[i].heldBy(h)
			i++
		}
		switch v := a.Verdict(offset); {
		case v != share.Gap && !held:
			return fmt.Sprintf("the member does not hold the lock of offset %d", offset)
		case v == share.Renew && !p.settings.Renew:
			return share.KeyRenew + " is false for the group"
		}
	}
	return ""
}

// applyVerdict ends a delivery as its member says.
func (p *Partition) applyVerdict(now int64, e *entry, a *share.Ack) {
	v := a.Verdict(e.offset)
	if v == share.Release && a.Key != 0 && a.Wait > 0 {
		p.postponeKey(now, e, a.Key, now+a.Wait+1) // now is rounded down
	}
	if e.cancelled {
		if _, unaware := p.cancelledLocks[e.offset]; unaware && v == share.Accept && !a.Cancelled {
			p.noteOutran(e.offset)
		}
		p.unlock(e, share.Done, noDue)
		return
	}
	if v == share.Reject && a.Reason == share.Expired.Message() {
		p.expireUnhandled(e)
		return
	}
	p.stats.note(e.offset, v, &a.Remark)
	e.mayHaveReply = e.mayHaveReply || strings.HasPrefix(a.Reason, share.ReasonReplied)
	if a.Untouched {
		p.coalescing.voidRun(e.offset)
	}
	if v == share.Accept {
		p.coverCopies(e, p.coalescing.runs[e.offset])
	}
	unhandled := v == share.Release && a.Untouched && a.Wait == 0
	if !unhandled { // a handler has returned, if only to postpone it (Untouched with a Wait), so it is no suspect
		e.crashes = 0
	}
	switch v {
	case share.Reject:
		p.unlock(e, share.Rejected, noDue)
	case share.Release:
		p.release(now, e, a)
	default: // Accept or Gap
		p.unlock(e, share.Done, noDue)
	}
	p.coalescing.endRun(e.offset)

	e.fateToReport = nothingToReport // setFate may have noted a loss, but the member knows of this one
	if e.fate.GivesUp() && a.Reason != "" {
		p.reasons[e.offset] = a.Reason
	}
}

// release ends a delivery so that the record comes again. A record that comes after a wait is a retry. Retries are
// delivered in rounds, so that none comes twice before another has come once. The cases are:
//
//   - With a Wait, the record becomes a retry.
//   - A retry that no handler has seen (Surplus) has not had its turn, and stays in the current round.
//   - Any other record can be delivered at once. Unless it is Surplus, it is "requeued": it goes before the retries.
func (p *Partition) release(now int64, e *entry, a *share.Ack) {
	due := int64(noDue)
	if a.Wait > 0 {
		due = now + a.Wait + 1 // now is rounded down
	} else if a.Surplus && e.retry {
		due = dueInThisRound
	}
	if !a.Surplus {
		e.requeued = due == noDue
	} else if p.rotation != nil {
		p.rotation.undoStart(e.key, p.steady(e.since))
	}
	if a.Untouched {
		e.deliveries-- // cancels out the increment in unlock
	}
	p.unlock(e, share.Open, due)
}

// expireUnhandled gives up a record whose time to live has passed while its member had no handler for it. Unlike
// unlock, it counts no delivery.
func (p *Partition) expireUnhandled(e *entry) {
	p.endLock(e)
	p.setFate(e, share.Expired, noDue)
	e.fateToReport = nothingToReport // the member reports it
}

// unlock ends a delivery, and counts it.
func (p *Partition) unlock(e *entry, fate share.Fate, due int64) {
	p.endLock(e)
	e.deliveries = min(e.deliveries, countMax-1) + 1
	p.setFate(e, fate, due)
}

func (p *Partition) endLock(e *entry) {
	p.lockCount--
	if e.slot == running {
		p.setSlot(e, ending)
	}
}

// Leave ends the deliveries of a session that has ended. closed says that the member closed the session itself, and its
// records are then simply released. Otherwise the member may have crashed, or may still be handling them:
//
//   - A durable lock, which must hold for its whole time, stays until it expires.
//   - A lock that the member can reclaim (claimant) becomes a reservation, as it does under a new leader. If this
//     leader is handing the partition over (window.retired), it leaves that to the next one.
//   - Any other delivery ends without a verdict, and the record is delivered again.
func (p *Partition) Leave(now int64, h Holder, closed bool) {
	p.SaveAccepts() // the caller drops a Partition without sessions once it is Idle
	p.returnTurns() // the others' filters may exclude what this member has left
	if p.settings.DurableLocks && !closed {
		return
	}
	for i := range p.entries {
		e := &p.entries[i]
		if !e.heldBy(h) {
			continue
		}
		switch {
		case closed:
			p.unlock(e, share.Open, noDue)
		case e.claimant == 0:
			p.endWithoutVerdict(now, e)
		case !p.window.retired:
			p.reserveLocked(now, e)
		}
	}
}

// AcceptDelay runs in the broker, unlike Pace. It returns for how many milliseconds a member may collect its accepts of
// the records that it has just fetched, so that the broker saves them in one write. saveTook is the duration of the
// last save, in microseconds: 200 gives a delay of 10 ms.
//
// The delay is 0 with durable locks, and where a late accept could hold up other records: if the group keeps order
// or turns by key, or nears its limit of locks or of unfinished records.
func (p *Partition) AcceptDelay(saveTook int64) uint8 {
	const cheapSave = 100 // a quicker save has not waited for a disk, so there is no sync to spare
	if saveTook < cheapSave || p.SavesAcceptsLater {
		return 0
	}
	nearLimit := p.lockCount > p.settings.LocksMax/4 || p.tracked() > p.settings.PendingLimit()/2
	othersMayWait := p.settings.Ordered || len(p.lastOfKey) > 0 || len(p.versions) > 0 || p.rotation != nil
	if othersMayWait || p.settings.DurableLocks || nearLimit {
		return 0
	}
	const delayInSaves = 50 // saves then take 2 % of the disk's time
	return uint8(min(delayInSaves*saveTook, share.PaceWindow) / 1000)
}
