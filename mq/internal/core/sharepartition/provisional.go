package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// A queue's receivers may ask for two guarantees: order by key, and no duplicates of a message id within a window of
// time. The leader applies them once, when it first reads a record for the group. It "judges" the record: it drops a
// duplicate, and gives any other record an entry in memory, which is blocked if an earlier one has the same key.
//
// Normally a fetch causes that reading, so the guarantees are known. But suppose that an operator cancels offset 50
// before any receiver has started. The leader reads offsets 0 to 50, without guarantees. If the first receiver then
// asks for order by key, those records would be delivered in any order. So such a reading is provisional:
//
//  1. beginProvisional notes where it begins, and under which guarantees.
//  2. When the settings change or a leader starts, reviewProvisional compares the guarantees. If they differ, it notes
//     the new ones in Partition.currentRules, and has the records read again.
//  3. rebuildIDs reads them, and calls rejudge for each. At the end chainRejudged orders them by key, and
//     Provisional.Under becomes currentRules.
//  4. The next delivery clears Partition.provisional, and the judgements are final.

// readingRules packs the two guarantees into one number: the duplicate window, and one bit for the order by key. It
// adds 1, because a Provisional.Under of 0 means that nothing is provisional. The number is stored, and only ever
// compared for equality. It changes with the first receiver, from when on the records' marks count.
func readingRules(s *share.Settings) int64 {
	return 1 + 2*(s.LongestWindow()+oneIf(s.HasOnlyPlaceholders())) + oneIf(s.Ordered)
}

// beginProvisional notes that the records below end are about to be read. Records that a crashed leader may have
// delivered (those below suspectsEnd) are never provisional.
func (p *Partition) beginProvisional(end int64) {
	from := max(p.firstUnread, p.window.suspectsEnd)
	if p.provisional.Under == 0 && from < end {
		p.currentRules = readingRules(p.settings)
		p.provisional = share.Provisional{From: from, Under: p.currentRules}
	}
}

// reviewProvisional has rebuildIDs read the provisional records again if the guarantees have changed.
func (p *Partition) reviewProvisional() {
	if p.provisional.Under == 0 || p.currentRules == readingRules(p.settings) {
		return
	}
	p.currentRules = readingRules(p.settings)
	// Forget all message ids, and which records were duplicates. rebuildIDs reads the log again from idsReadTo, which
	// therefore goes back to the oldest forgotten id, or to the first provisional record if that is earlier.
	p.idsReadTo = min(p.recentIDs.oldest(p.idsReadTo), p.provisional.From)
	p.recentIDs = dedupWindow{}
	p.backlogs.duplicates = nil
	p.toChain = nil
}

// chainPlace says how a provisional record is to join its key's chain.
type chainPlace struct {
	offset int64
	key    uint64
	link   share.Link
}

// rejudge applies the new guarantees to a provisional record: it cancels a duplicate, and lists a record that needs
// order for chainRejudged. key is the hash of the record's key, or 0 if it needs no order. admitted is false if the
// record is now a duplicate, or is not for this group. The caller then calls pruneFree.
func (p *Partition) rejudge(r *share.Record, key uint64, admitted bool) {
	e := p.findEntry(r.Offset)
	// It is too late for a record that is finished or locked, or that may have been delivered before a crash (suspect).
	if e == nil || !e.awaitsDelivery() || e.suspect() {
		return
	}
	// Takes makes the same checks as admit, except the one for duplicates.
	if duplicate := !admitted && p.settings.Takes(p.group, p.Topic, r); duplicate {
		p.stats.duplicates++
		e.cancelled = true // a blocked entry is finished later, and only this mark tells the next leader
		p.setFateWhenFree(e, share.Done)
		p.saveEntry(e)
		return
	}

	link := p.linkOf(r, share.QueueHeadersOf(r, p.Topic))
	if e.link == share.UntilTurn && link == share.UntilFinished { // it has joined the chain only to take turns
		e.link = link
		p.saveEntry(e)
	}
	rejoins := e.link == share.Unlinked && link == share.UntilFinished // it has left the chain, as to wait for an older version
	if key != 0 && (e.key == 0 || rejoins) {
		p.toChain = append(p.toChain, chainPlace{r.Offset, key, link})
	}
}

// hasNotStarted reports whether an entry waits only for a fetch, a turn or an older version.
func (e *entry) hasNotStarted() bool {
	return e.phase == free || e.phase == queued || e.phase == behindVersion
}

// chainRejudged puts the records that rejudge has listed into their keys' chains. A later record of a key may be there
// already, such as one with Coalesce. So it links all chains anew, as a new leader would.
func (p *Partition) chainRejudged() {
	if len(p.toChain) == 0 {
		return
	}
	p.pruneFree() // a duplicate may have had a turn
	p.returnTurns()
	for _, place := range p.toChain {
		e := p.findEntry(place.offset)
		if e == nil || !e.hasNotStarted() { // it has been cancelled meanwhile
			continue
		}
		e.key = place.key
		e.link = place.link
		p.saveEntry(e)
		if p.rotation != nil {
			p.setSlot(e, noSlot)
		}
	}

	p.backlogs.orderedFrom = p.firstUnread // a chain may now end before a record of its key that is finished
	clear(p.lastOfKey)
	for i := range p.entries {
		if e := &p.entries[i]; e.phase != gone && e.isChained() {
			p.relink(e)
		}
	}

	// Only now, since the rotation holds just the first entry of a chain.
	for _, place := range p.toChain {
		if e := p.findEntry(place.offset); e != nil && e.phase == queued {
			p.queueForTurn(e)
		}
	}
	p.toChain = nil
}

// relink appends an entry to its key's chain. Only the first entry of a chain may be in another phase than blocked.
func (p *Partition) relink(e *entry) {
	e.nextOfKey = 0
	last, keyIsBusy := p.lastOfKey[e.key]
	if !keyIsBusy {
		p.lastOfKey[e.key] = e.offset
		return
	}

	if e.phase == starved { // it starves again when its turn comes
		p.backlogs.setStarving(p.backlogAfter(e), false)
	} else if e.phase != blocked && !e.hasNotStarted() { // it is being finished, and needs no place
		if p.rotation != nil {
			p.setSlot(e, noSlot)
		}
		e.key = 0
		return
	}
	e.phase = blocked
	p.entryAt(last).nextOfKey = e.offset
	p.lastOfKey[e.key] = e.offset
}
