package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// With KeyTurns, keys take turns. A key's records that have not started form the same chain and backlog as under order
// by key (backlog.go), so a million of them cost a few entries. But a record that could be delivered is not free yet:
//
//  1. It is queued: it waits for its key's turn. That is the first record of the chain, and each due retry.
//  2. A fetch reads the log to its end, so that every key is known. Then grantTurns frees as many records as the fetch
//     wants, each from the key that is first in the rotation (key_rotation.go).
//  3. A record that gets its turn leaves the chain, unless it is ordered. The key's next record is then queued.
//  4. The record has one of its key's slots until its verdict is saved, or its reservation has ended. The order of the
//     keys follows the verdict at once, since the fetch for the free handler comes with it.
//
// Every delivery waits for a save, so a new leader counts the slots from its entries. The keys' waits are not saved.
//
// A suspect that waits because of crashes is not queued, since its wait depends on the member. It is free without a
// slot, and a fetch takes it ahead of the turns if its key may start a record.

// linkOf returns the link of a record that is about to join its key's chain.
func (p *Partition) linkOf(r *share.Record, headers share.QueueHeaders) share.Link {
	if p.rotation == nil {
		return share.UntilFinished
	}
	g, _ := p.settings.Admits(r, headers)
	if r.Key != nil && (p.withMark(g, headers.Asks).Ordered || headers.Coalesce) {
		return share.UntilFinished
	}
	return share.UntilTurn
}

// reviewTurns applies the settings for turns.
func (p *Partition) reviewTurns() {
	if p.rotation != nil {
		p.rotation.setLimits(p.settings.KeyTurns)
	} else if p.settings.Turns {
		p.beginTurns()
	}
}

// beginTurns makes the keys take turns. The entries that were read before may lack their keys; see learnKey.
func (p *Partition) beginTurns() {
	p.rotation = newRotation(p.settings.KeyTurns)
	p.CloseWindow()
	for i := range p.entries {
		switch e := &p.entries[i]; {
		case e.phase == locked || e.reserved():
			p.setSlot(e, running)
		case (e.phase == free || e.phase == retryable) && e.takesTurns():
			p.queueForTurn(e)
		}
	}
	p.pruneFree()
}

// endTurnsIfDrained ends the turns that the settings do not ask for. Until the partition is empty, only turns take its
// chains apart.
func (p *Partition) endTurnsIfDrained() {
	if p.rotation != nil && !p.settings.Turns && len(p.entries) == p.goneCount && !p.KeysWait() {
		p.rotation = nil
	}
}

// TakesTurns reports whether the keys take turns.
func (p *Partition) TakesTurns() bool { return p.rotation != nil }

// KeysWait reports whether a key waits for its interval or is postponed. The next Partition would not know of that.
func (p *Partition) KeysWait() bool { return p.rotation != nil && p.rotation.resting.Len() > 0 }

// takesTurns reports whether a deliverable entry is queued, in a partition with turns.
func (e *entry) takesTurns() bool { return e.crashes.Count() < share.CrashesToWait }

// steady turns a date into the time of the rotation, which does not follow the clock's steps.
func (p *Partition) steady(now int64) int64 { return now - p.clockLevel }

// setSlot notes what an entry takes of its key's limits.
func (p *Partition) setSlot(e *entry, s slot) {
	if s == noSlot && e.link == share.Unlinked && e.fate != share.Done {
		s = parked
	}
	if e.slot != s {
		p.rotation.move(e.key, e.slot, s)
		e.slot = s
	}
}

// reviewTurn is called when an entry that is not blocked or starved enters a phase.
func (p *Partition) reviewTurn(now int64, e *entry) {
	neverRuns := e.fate != share.Open || e.deferredFate != share.Open || e.cancelled
	if neverRuns {
		p.rotation.resumeAfter(e.key, e.offset)
	}
	if neverRuns && e.fate != share.Done {
		p.unlink(now, e)
	}
	if e.fate == share.Open && p.mayBeRunning(now, e) {
		p.setSlot(e, running)
	} else {
		p.setSlot(e, noSlot)
	}
}

// queueForTurn is step 1.
func (p *Partition) queueForTurn(e *entry) {
	e.phase = queued
	p.rotation.enqueue(e)
}

// nextInTurn is NextReadOffset for step 2. A pass that finds free entries takes only those, so that no turn is left
// waiting behind later ones.
func (p *Partition) nextInTurn(f *Fetch) (offset int64, ok bool) {
	p.rotation.advance(p.steady(f.Now))
	f.takesRetries = false
	f.readsAhead = false
	if f.Mode == share.Alone || f.taken > 0 {
		return p.firstFree(f)
	}

	if f.readTo == 0 {
		f.readTo = p.Host.StableEnd()
	}
	if p.firstUnread < f.readTo && !p.AtLimit() {
		f.readsAhead = true
		return p.firstUnread, true
	}

	if f.turnsWanted == 0 {
		if offset, ok := p.firstFree(f); ok {
			return offset, true
		}
		f.turnsWanted = min(f.Records, p.settings.LocksMax-p.lockCount)
	}
	p.grantTurns(f)
	f.freeScannedTo = 0
	if p.backlogs.starvingCount > 0 {
		return p.backlogs.starvedAt(), true
	}
	return p.firstFree(f)
}

// readAheadForTurns takes in a page for nextInTurn.
func (p *Partition) readAheadForTurns(now int64, f *Fetch, page *share.Page) {
	neededSave, decided := p.needsSave, len(p.decided)
	p.ReadAhead(now, page, f.readTo)
	if p.rotation.first(p.exclusionBit(f)) != nil && len(p.decided) == decided {
		p.needsSave = neededSave // the delivery saves the new entries, and would have to wait behind an earlier save
	}
}

// grantTurns frees the entries that a fetch wants. It leaves f.turnsWanted above 0 if the next turn may belong to a key
// whose records must first be read from its backlog.
func (p *Partition) grantTurns(f *Fetch) {
	bit := p.exclusionBit(f)
	var starved *keyState // of those keys, the first in the rotation
	for f.turnsWanted > 0 {
		p.rotation.noteFill(p.tracked(), p.settings.PendingLimit())
		l := p.rotation.first(bit)
		if l == nil || (starved != nil && starved.goesBefore(l.key)) {
			break
		}
		k := l.key
		e := p.findEntry(p.rotation.dequeue(l))
		// The entry may have been cancelled or reclaimed, or queued again in another lane.
		if e == nil || e.phase != queued || e.key != k.hash || e.excludingFilters&bit != 0 {
			p.rotation.place(k)
			continue
		}

		starving := p.backlogs.starvingCount
		e.phase = free
		p.freeOffsets = append(p.freeOffsets, e.offset)
		p.setSlot(e, granted)
		p.unlink(f.Now, e)
		f.turnsWanted--
		if p.backlogs.starvingCount > starving && p.rotation.mayStart(k) && (starved == nil || k.goesBefore(starved)) {
			starved = k
		}
	}

	if p.backlogs.starvingCount == 0 {
		f.turnsWanted = 0
	}
	slices.Sort(p.freeOffsets)
}

// unlink is step 3, for the first entry of a chain. It leaves any other link as it is. In a full partition the entry
// stays in the chain too, since the key's backlog could get no entry in its place.
func (p *Partition) unlink(now int64, e *entry) {
	if e.link != share.UntilTurn || (p.AtLimit() && p.backlogs.byKey[e.key] != nil) {
		return
	}
	p.alsoToSave = append(p.alsoToSave, e.offset)
	if p.settings.Ordered && e.key != share.Keyless { // the order was asked for after the turns had read the record
		e.link = share.UntilFinished
		return
	}

	next := e.nextOfKey
	p.leaveKey(e)
	e.link = share.Unlinked
	e.nextOfKey = 0
	if next != 0 {
		p.enterPhase(now, p.entryAt(next))
	}
}

// returnTurn queues a granted entry again. The caller takes it off the list of free ones.
func (p *Partition) returnTurn(e *entry) {
	p.queueForTurn(e)
	p.setSlot(e, noSlot)
	p.needsSave = true // the save wakes the fetches that may take the entry or its slot
}

// returnTurns queues all entries again that have got a turn, and that no fetch has taken yet.
func (p *Partition) returnTurns() {
	if p.rotation == nil {
		return
	}
	for _, offset := range p.freeOffsets {
		if e := p.entryAt(offset); e.slot == granted {
			p.returnTurn(e)
		}
	}
	p.pruneFree()
}

// learnKey gives its key to a free entry that was read before the turns began, or was copied from another cluster. It
// reports whether the entry is queued again, for that key's turn.
func (p *Partition) learnKey(e *entry, r *share.Record) (isQueued bool) {
	if p.rotation == nil || e.key != 0 {
		return false
	}
	hadTurn := e.slot == granted
	p.setSlot(e, noSlot)
	e.key = keyOf(r)
	e.link = share.Unlinked
	p.setSlot(e, noSlot)
	p.saveEntry(e)
	if hadTurn {
		p.queueForTurn(e)
	}
	return hadTurn
}

// awaitsKey reports whether an entry has no slot, and its key may start no record now.
func (p *Partition) awaitsKey(e *entry) bool {
	return p.rotation != nil && e.slot != granted && p.rotation.isLimited(e.key)
}

// startTurn notes the delivery of an entry.
func (p *Partition) startTurn(now int64, e *entry) {
	e.postponesKey = false
	p.rotation.noteStart(e.key, p.steady(now))
	p.setSlot(e, running)
}

// postponeKey lets no record of a locked entry's key start before a date, or until the entry is finished. It needs no
// setting, and begins the turns itself.
func (p *Partition) postponeKey(now int64, e *entry, key uint64, until int64) {
	if p.rotation == nil {
		p.beginTurns()
	}
	if e.key == 0 { // as in learnKey
		p.setSlot(e, noSlot)
		e.key = key
		e.link = share.Unlinked
		p.setSlot(e, running)
	}
	e.postponesKey = true
	p.returnTurns()
	p.rotation.advance(p.steady(now))
	p.rotation.postpone(key, e.offset, p.steady(until))
}

// Why else a record waits for its key.
const (
	reasonConcurrency = "waits because its key has reached KeyConcurrency"
	reasonInterval    = "waits for its key's KeyInterval"
	reasonPostponed   = "waits because a handler has returned PostponeKey for its key"
	reasonCrowded     = "waits because too many messages of its key await a retry or another receiver"
)

// keyWaitReason tells users what a ready or blocked record of a key waits for.
func (p *Partition) keyWaitReason(now int64, key uint64) string {
	k := p.rotation.keys[key]
	switch {
	case k == nil:
		return share.ReasonTurn
	case k.postponedUntil > p.steady(now):
		return reasonPostponed
	case p.rotation.lacksSlot(k):
		return reasonConcurrency
	case k.restsUntil > p.steady(now):
		return reasonInterval
	case p.rotation.holdsBackHead(k):
		return reasonCrowded
	}
	return share.ReasonTurn
}

// blocksKey reports whether a keyWaitReason makes a queued record count as blocked. A record that waits only for its
// turn or its interval is ready, so that a program which runs until its queues are idle waits for that record.
func blocksKey(reason string) bool { return reason != share.ReasonTurn && reason != reasonInterval }
