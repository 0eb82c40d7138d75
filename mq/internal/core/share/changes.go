package share

import "slices"

// A Partition keeps an entry in memory for each unfinished record, and saves what has happened to these entries in the
// Store, as numbered changes. At most one change is in flight, and all that happens meanwhile goes into the next one.
// The caller loops: while Unsaved, it takes the Change, has the Store write it, and calls Saved. A request that depends
// on a change remembers its number, and waits until IsSaved.
//
// An entry's fate is Open (still to be delivered), Done, or a reason to give the record up. A new fate takes effect
// only once it is saved: the entry's offset moves from Partition.decided to beingSaved, and Saved then updates the
// entry's phase, such as free or gone. A record that is given up is "dying" until its dead letter is written.
//
// A "suspect" is a record that may have been in flight during a crash. First deliveries need no write, so each change
// announces a "window": how many further records may be handed out. After a crash the next leader suspects those.

// ForceChange makes sure that another change is sent, even an empty one, and returns its number. The Store's response
// shows whether this Partition still owns the state.
func (p *Partition) ForceChange() int64 {
	p.needsSave = true
	return p.sentChange + 1
}

// saveEntry includes an entry in the next change, and returns the number of that change.
func (p *Partition) saveEntry(e *entry) int64 {
	p.alsoToSave = append(p.alsoToSave, e.offset)
	return p.ForceChange()
}

// Unsaved reports whether Change has something to return. needsConfirmation asks for a change only to confirm that this
// broker still leads.
func (p *Partition) Unsaved() bool {
	return (p.needsSave || p.needsConfirmation) && p.sentChange == p.savedChange
}

// Change returns the next change and its number, if Unsaved. The caller retries until it is stored, then calls Saved.
func (p *Partition) Change() (State, int64) {
	// Recall is the first offset whose message id still counts for the detection of duplicates.
	s := State{Next: p.firstUnread, Recall: p.recentIDs.oldest(p.idsReadTo), Backlogged: p.backlogs.records}
	s.Window = p.window.announce(p.firstUnread)
	s.Dropped = p.stats.dropped
	s.Provisional = p.provisional             // describes the records that were read without a fetch
	s.Reclaimable = p.window.sent.reclaimable // members may ask the next leader for their locks in the window
	s.ReservedUntil = p.window.reservedUntil
	// Suspects from an earlier crash that are still unread have no entries, so they are saved as a range.
	if p.window.suspectsEnd > p.firstUnread {
		s.SuspectsEnd = p.window.suspectsEnd
	}

	// Of the entries that the Store knows already, list those with a new fate (decided) or another update (alsoToSave).
	slices.Sort(p.decided)
	p.alsoToSave = append(p.alsoToSave, p.decided...)
	slices.Sort(p.alsoToSave)
	for _, offset := range slices.Compact(p.alsoToSave) {
		if offset < p.sentFirstUnread { // the next loop adds the newer entries
			s.add(p.savedForm(p.entryAt(offset)))
		}
	}

	// The Store takes a record below Next for finished unless it is listed, so all new entries are saved.
	for i := p.entryIndex(p.sentFirstUnread); i < len(p.entries); i++ {
		s.add(p.savedForm(&p.entries[i]))
	}

	spare := p.beingSaved[:0]
	p.beingSaved = p.decided
	p.decided = spare
	p.alsoToSave = p.alsoToSave[:0]
	p.sentFirstUnread = p.firstUnread
	p.needsSave = false
	p.needsConfirmation = false
	p.sentChange++
	return s, p.sentChange
}

// savedForm returns what the Store keeps of an entry: a Run, or range of records, of length one.
func (p *Partition) savedForm(e *entry) Run {
	r := Run{First: e.offset, Last: e.offset, Fate: e.fate}
	if e.fate == Done {
		return r
	}
	r.Count = e.deliveries
	r.Key = e.key
	r.Cancelled = e.cancelled
	r.Crashes = e.crashes
	r.Claimant = e.claimant
	r.Renewal = int64(e.renewal)
	if p.settings.LongJobs { // a feature that brokers of earlier releases lack
		r.LastError = p.stats.lastError(e.offset)
	}
	r.HasBacklog = p.backlogAfter(e) != nil // later records of the same key wait, and have no entries

	if e.phase == locked {
		p.addLockToRun(&r, e)
		return r
	}
	r.Due = e.due // the time of a retry, or the batch id of a dead letter
	if r.waits() {
		r.AsOf = e.asOf // lets a later leader correct a Due that a wrong clock has chosen
	}
	return r
}

// addLockToRun makes a locked entry's run what the next leader should see if this one crashes. The lock of a Plain
// member leaves no trace, unless it is durable.
func (p *Partition) addLockToRun(r *Run, e *entry) {
	if p.settings.DurableLocks || e.mode.isolates() { // isolates: the member runs suspects alone
		r.Count = p.deliveriesIfInterrupted(e)
		r.Crashes = p.crashesIfInterrupted(e)
	} else if e.mode == Relaying {
		r.Crashes = max(e.crashes, 1) // any change of leader makes suspects of the records that a gateway holds
	}

	if p.settings.DurableLocks {
		r.Due = e.due // the next leader waits for the lock's end
	}
	if r.waits() {
		r.AsOf = p.Date.asOf()
	}
}

// Saved records that the Store has the last change, and lets the fates in that change take effect. It returns the
// records that the broker has given up by itself, for example because they expired. No member has rejected those, so
// only the caller can report them.
func (p *Partition) Saved(now int64) (unjudged []GivenUp) {
	p.savedChange = p.sentChange
	p.window.saved = p.window.sent
	freeBefore := len(p.freeOffsets)
	for _, offset := range p.beingSaved {
		e := p.entryAt(offset)
		if e.fateToReport != nothingToReport {
			unjudged = countGivenUp(unjudged, e)
			e.fateToReport = nothingToReport
		}
		p.enterPhase(now, e)
	}
	if len(p.freeOffsets) > freeBefore {
		slices.Sort(p.freeOffsets)
	}
	if p.goneCount > len(p.entries)/2 {
		p.entries = slices.DeleteFunc(p.entries, func(e entry) bool { return e.phase == gone })
		p.goneCount = 0
	}
	return unjudged
}

// IsSaved reports whether the change with this number is saved.
func (p *Partition) IsSaved(change int64) bool { return change <= p.savedChange }

// Idle reports whether the Partition can be dropped without losing state or an unwritten dead letter.
func (p *Partition) Idle() bool { return p.lockCount == 0 && p.AllWritten() }

// AllWritten reports whether every change is saved, and every dead letter written.
func (p *Partition) AllWritten() bool {
	allSaved := !p.needsSave && p.sentChange == p.savedChange
	return allSaved && len(p.dying)+len(p.dyingWithBatchID) == 0
}
