package share

// A record gets its order and its check for duplicates when the group reads it. To cancel or expire one record, the
// leader reads all before it, perhaps before any receiver has asked for those guarantees. So that reading is
// provisional until the next delivery: if the guarantees change meanwhile, the leader reads the records again.

// Provisional describes the records that were read without a fetch, since the last delivery. It is zero without any.
type Provisional struct {
	From  int64 // the first offset
	Under int64 // the readingRules by which they were judged
}

// readingRules returns a positive number that changes with the order by key and with the duplicate window. The number
// is stored, and only ever compared for equality.
func (s *Settings) readingRules() int64 {
	return 1 + 2*s.longestWindow() + numberOf(s.Ordered)
}

// beginProvisional notes that the records below end are about to be read. Records that a crashed leader may have
// delivered (those below suspectsEnd) are never provisional.
func (p *Partition) beginProvisional(end int64) {
	from := max(p.firstUnread, p.window.suspectsEnd)
	if p.provisional.Under == 0 && from < end {
		p.judgingUnder = p.settings.readingRules()
		p.provisional = Provisional{From: from, Under: p.judgingUnder}
	}
}

// reviewProvisional has rebuildIDs read the provisional records again if the guarantees have changed.
func (p *Partition) reviewProvisional() {
	if p.provisional.Under == 0 || p.judgingUnder == p.settings.readingRules() {
		return
	}
	p.judgingUnder = p.settings.readingRules()
	p.idsReadTo = min(p.recentIDs.oldest(p.idsReadTo), p.provisional.From)
	p.recentIDs = dedupWindow{}
	p.backlogs.duplicates = nil
}

// rejudge applies the new guarantees to a provisional record: it cancels a duplicate, and queues any other record
// behind the last one of its key. key and admitted are the results of admits. The caller calls pruneFree afterwards.
func (p *Partition) rejudge(r *Record, key uint64, admitted bool) {
	e := p.findEntry(r.Offset)
	if e == nil || !e.awaitsDelivery() || e.suspect() {
		return
	}
	if duplicate := !admitted && p.settings.Takes(p.group, p.Topic, r); duplicate {
		e.cancelled = true // a blocked entry is finished later, and only this mark tells the next leader
		p.setFateWhenFree(e, Done)
		p.saveEntry(e)
		return
	}

	last, keyIsBusy := p.lastOfKey[key]
	needsOrder := key != 0 && e.key == 0 && e.phase == free
	if !needsOrder || last > e.offset {
		return
	}
	if keyIsBusy {
		p.entryAt(last).nextOfKey = e.offset
		e.phase = blocked
	}
	e.key = key
	p.lastOfKey[key] = e.offset
	p.saveEntry(e)
}
