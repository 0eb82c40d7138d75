package sharepartition

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A record with HeaderCoalesce asks for one successful run that begins after the record became readable. Equal records
// are called copies. They have the same key, and are ordered by it in every group, so only the oldest is delivered:
//
//  1. beginRun notes the log's last stable offset when the delivery begins.
//  2. If the member accepts the record, coverCopies adds a cover (covers.go): the copies below that offset need no run.
//     LettersWritten adds the same cover if the record has used up its deliveries, and its letter can be redriven.
//  3. The group skips a covered copy when it next reads it from the log: as a new record, from a backlog, or when its
//     entry is the first of its key (finishCopy).
//
// Where the order of a key's records matters, "on, off, on" must end with "on". There a cover lasts only until the
// key's next delivery, and a copy is skipped only when it is the first of its key.
//
// Neither runs nor covers are saved. A new leader delivers one more copy, which covers the others again.

// CoalesceHost is what a Partition needs from its broker to skip copies.
type CoalesceHost interface {
	// StableEnd returns the log's last stable offset, or -1 if that is unknown.
	StableEnd() int64
	// ReserveCover reports whether the broker's memory allows one more cover, and if so counts that cover.
	ReserveCover() bool
}

// coalescing is a Partition's state for skipping copies.
type coalescing struct {
	runs     map[int64]jobRun // by offset, for unfinished records only
	lastRuns map[int64]jobRun // by offset, for Exhausted records that await their dead letters
	// inOrder has, by key, the offset of the run that keepsOrder.
	inOrder    map[uint64]int64
	covers     Covers
	skipChange int64 // the change that saves the last skip
}

// jobRun is the latest delivery of a record with HeaderCoalesce.
//
// A verdict names an offset, and not a delivery. If a member loses a lock and gets the record again, its accept may
// still come from the earlier run. So the earliest start counts, unless the member cannot have had the record before.
type jobRun struct {
	job      jobHash
	orderKey uint64 // the hash of the key if the record keepsOrder, or 0
	holder   Holder
	claimant share.Claimant
	end      int64 // an accept covers the copies below this offset
	firstEnd int64 // the end of the earliest delivery that may still be running
	overlaps bool  // an earlier delivery has ended without a verdict
}

// beginRun is step 1.
func (p *Partition) beginRun(e *entry, r *share.Record, headers share.QueueHeaders) {
	end := p.Host.StableEnd()
	run := jobRun{job: hashJob(r, headers), holder: e.holder, claimant: e.claimant, end: end, firstEnd: end}
	if p.keepsOrder(headers) {
		run.orderKey = keyOf(r)
	}
	if lost, found := p.coalescing.runs[e.offset]; found {
		run.overlaps = true
		run.firstEnd = lost.firstEnd
		sameMember := lost.holder == run.holder || (lost.claimant != 0 && lost.claimant == run.claimant)
		if sameMember || lost.overlaps {
			run.end = lost.firstEnd
		}
	}
	p.coalescing.setRun(e.offset, run)
}

// NoteEarlierRun notes that a verdict on a record may come from a delivery of an earlier Partition. That run has an
// unknown start, so no accept of the record covers anything.
func (p *Partition) NoteEarlierRun(offset int64) {
	e := p.findEntry(offset)
	unfinished := offset >= p.firstUnread || (e != nil && e.phase != gone)
	if unfinished {
		p.coalescing.setRun(offset, jobRun{overlaps: true})
	}
}

// UnsettledRuns returns the offsets of the runs whose verdicts may yet reach the next Partition.
func (p *Partition) UnsettledRuns() []int64 { return slices.Collect(maps.Keys(p.coalescing.runs)) }

func (c *coalescing) setRun(offset int64, run jobRun) {
	if c.runs == nil {
		c.runs = map[int64]jobRun{}
		c.inOrder = map[uint64]int64{}
	}
	c.deleteRun(offset)
	c.runs[offset] = run
	if run.orderKey != 0 {
		c.inOrder[run.orderKey] = offset
	}
}

func (c *coalescing) deleteRun(offset int64) {
	if key := c.runs[offset].orderKey; key != 0 && c.inOrder[key] == offset {
		delete(c.inOrder, key)
	}
	delete(c.runs, offset)
}

// noteDelivery ends the cover of a record's key where order matters. If a job of the key is still running, as it may
// be beside a record that is not ordered, that run will cover nothing.
func (c *coalescing) noteDelivery(r *share.Record) {
	if c.covers.Len() == 0 && len(c.inOrder) == 0 {
		return
	}
	key := keyOf(r)
	c.covers.endForKey(key)
	if offset, found := c.inOrder[key]; found && offset != r.Offset {
		c.voidRun(offset)
	}
}

// voidRun notes that a record's latest delivery may not run the job, and so covers nothing.
func (c *coalescing) voidRun(offset int64) {
	if run, found := c.runs[offset]; found {
		run.end = 0
		c.runs[offset] = run
	}
}

// endRun is called after every verdict that ends a delivery.
func (c *coalescing) endRun(offset int64) {
	if !c.runs[offset].overlaps {
		c.deleteRun(offset)
	}
}

// keepLastRun remembers a record's last attempt until its dead letter is written.
func (c *coalescing) keepLastRun(offset int64) {
	run, found := c.runs[offset]
	if !found {
		return
	}
	if c.lastRuns == nil {
		c.lastRuns = map[int64]jobRun{}
	}
	c.lastRuns[offset] = run
}

// coverCopies is step 2.
func (p *Partition) coverCopies(e *entry, run jobRun) {
	if mayHaveCopies := run.end > e.offset+1; mayHaveCopies {
		place := run.job
		if run.orderKey != 0 {
			place = placeOfKey(run.orderKey)
		}
		p.coalescing.covers.add(place, cover{key: e.key, end: run.end, job: run.job}, p.Host)
	}
}

// keepsOrder reports whether a copy must run if another job of its key has run since the last copy.
func (p *Partition) keepsOrder(headers share.QueueHeaders) bool {
	return headers.Replaces || p.withMark(p.settings.Guarantees(), headers.Asks).Ordered
}

// isCovered reports whether a copy needs no run.
func (p *Partition) isCovered(r *share.Record, headers share.QueueHeaders) bool {
	if p.coalescing.covers.Len() == 0 {
		return false
	}
	job := hashJob(r, headers)
	place := job
	if p.keepsOrder(headers) {
		_, keyIsBusy := p.lastOfKey[keyOf(r)]
		_, nameIsBusy := p.versions[nameOf(&headers)]
		if (keyIsBusy || nameIsBusy) && p.findEntry(r.Offset) == nil { // another job may yet run before this copy
			return false
		}
		place = placeOfKey(keyOf(r))
	}
	c := p.coalescing.covers.byJob[place]
	return c.job == job && r.Offset < c.end
}

// skipIfCovered is step 3. It reports whether a record is a covered copy, which the caller must then pass over.
func (p *Partition) skipIfCovered(r *share.Record, headers share.QueueHeaders) bool {
	if !p.isCovered(r, headers) {
		return false
	}
	p.stats.coalesced++
	p.coalescing.skipChange = p.ForceChange()
	return true
}

// finishCopy finishes the entry of a covered copy. listed has the ascending offsets that a fetch has yet to look at,
// beginning with this entry's. If the result is true, the key's next entry has replaced this one in that list.
//
// A key normally passes to its next record after a save, which here would cost a write for each copy. So it passes at
// once, and the next delivery waits for the save instead (changeForSkips).
func (p *Partition) finishCopy(e *entry, listed []int64) (replaced bool) {
	next := e.nextOfKey
	passesKey := e.phase == free && e.link == share.UntilFinished && (next == 0 || p.waitsOnlyForKey(p.entryAt(next)))
	if !passesKey {
		p.setFate(e, share.Done, noDue)
		return false
	}

	if p.rotation != nil { // the next record inherits the turn
		if next != 0 {
			p.setSlot(p.entryAt(next), e.slot)
		}
		p.setSlot(e, noSlot)
	}
	p.leaveKey(e)
	e.key = 0
	e.nextOfKey = 0
	e.phase = saving // so that setFate does not widen the window of suspects for a record that no member gets
	p.setFate(e, share.Done, noDue)
	if next == 0 {
		return false
	}

	p.entryAt(next).phase = free
	lower, _ := slices.BinarySearch(listed[1:], next)
	copy(listed, listed[1:1+lower])
	listed[lower] = next
	return true
}

// waitsOnlyForKey reports whether enterPhase would make a blocked entry free.
func (p *Partition) waitsOnlyForKey(e *entry) bool {
	neverDelivered := e.deliveries == 0 && e.due == noDue
	isOrdinary := e.link == share.UntilFinished && e.deferredFate == share.Open && !p.hasOlderVersion(e)
	return neverDelivered && isOrdinary && e.awaitsDelivery() && p.backlogAfter(e) == nil
}

// changeForSkips returns the change that a delivery has to wait for because copies were skipped, or 0. Without that
// change, the next leader would deliver a skipped copy while a later record of its key is running.
func (p *Partition) changeForSkips() int64 {
	if p.IsSaved(p.coalescing.skipChange) {
		return 0
	}
	return p.ForceChange()
}
