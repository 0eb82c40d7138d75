package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A Partition keeps an entry in memory for each unfinished record, and saves what has happened to these entries in the
// Store, as numbered changes. At most one change is in flight, and all that happens meanwhile goes into the next one.
// The caller loops: while Unsaved, it takes the Change, has the Store write it, and calls Saved. A request that depends
// on a change remembers its number, and waits until IsSaved.
//
// An entry's "fate" is Open (still to be delivered), Done, or a reason to give the record up. A new fate takes effect
// only once it is saved. Say that change 4 is saved, and a member accepts the record at offset 70:
//
//	after       decided  beingSaved  sentChange  savedChange  the entry
//	the accept  [70]     []          4           4            has the fate Done
//	Change      []       [70]        5           4            is listed in change 5
//	Saved       []       []          5           5            is gone

// ForceChange makes sure that another change is sent, even an empty one, and returns its number. The Store's response
// shows whether this Partition still owns the state.
func (p *Partition) ForceChange() int64 {
	p.needsSave = true
	return p.sentChange + 1
}

// saveEntry includes an entry in the next change, without deciding its fate. It returns the number of that change.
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
func (p *Partition) Change() (share.State, int64) {
	s := share.State{
		Next:        p.firstUnread,
		Recall:      p.recentIDs.oldest(p.idsReadTo), // message ids from this offset on detect duplicates
		Backlogged:  p.backlogs.records,
		Dropped:     p.stats.dropped,
		Provisional: p.provisional, // the records that were read ahead, only to cancel or expire one of them
	}

	// A first delivery needs no write. Instead each change announces a window: how many further records may be handed
	// out. After a crash those are suspects.
	s.Window = p.window.announce(p.firstUnread) // sets p.window.sent
	s.Reclaimable = p.window.sent.reclaimable   // members may ask the next leader for their locks in the window
	s.ReservedUntil = p.window.reservedUntil    // until when the suspects wait for such members
	// Suspects from an earlier crash that are still unread have no entries, so they are saved as a range.
	if p.window.suspectsEnd > p.firstUnread {
		s.SuspectsEnd = p.window.suspectsEnd
	}

	// Of the entries that the Store knows already, list those with a new fate (decided) or another update (alsoToSave).
	slices.Sort(p.decided)
	p.alsoToSave = append(p.alsoToSave, p.decided...)
	slices.Sort(p.alsoToSave)
	for _, offset := range slices.Compact(p.alsoToSave) {
		if offset >= p.sentFirstUnread { // the last change's Next; the next loop adds the newer entries
			break
		}
		run := share.Run{First: offset, Last: offset, Fate: share.Done} // an unsaved accept may have removed the entry
		if e := p.findEntry(offset); e != nil {
			run = p.savedForm(e)
		}
		s.Add(run)
	}

	// The Store takes a record below Next for finished unless it is listed, so all new entries are saved.
	for i := p.entryIndex(p.sentFirstUnread); i < len(p.entries); i++ {
		s.Add(p.savedForm(&p.entries[i]))
	}

	// The change is now in flight, and the next one starts empty.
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
func (p *Partition) savedForm(e *entry) share.Run {
	r := share.Run{First: e.offset, Last: e.offset, Fate: e.fate}
	if e.fate == share.Done {
		return r
	}
	r.Count = e.deliveries
	r.Name = e.name
	r.Key = e.key
	r.Link = e.link
	r.GraceFrom = e.graceFrom
	r.Cancelled = e.cancelled
	r.PostponesKey = e.postponesKey
	r.Crashes = e.crashes
	r.Claimant = e.claimant      // the member that may ask the next leader for the lock
	r.Renewal = int64(e.renewal) // renewals of a lock are not saved, so the next leader waits this long
	r.LastError = p.stats.lastError(e.offset)
	r.HasBacklog = p.backlogAfter(e) != nil // later records of the same key wait, and have no entries

	if e.phase == locked {
		p.addLockToRun(&r, e)
		return r
	}
	r.Due = e.due // the time of a retry, or the batch id of a dead letter
	if r.Waits() {
		r.AsOf = e.asOf // Due is a time; by this reading of the clock that chose it, a later leader can correct it
	}
	return r
}

// addLockToRun makes a locked entry's run what the next leader should see if this one crashes:
//
//  1. If locks are durable, or the holder's crashes are counted, the delivery was interrupted.
//  2. Otherwise, if the holder is a gateway (Relaying), the record is a suspect.
//  3. Otherwise the lock leaves no trace.
func (p *Partition) addLockToRun(r *share.Run, e *entry) {
	if p.settings.DurableLocks || e.mode.CountsCrashes() {
		r.Count = p.deliveriesIfInterrupted(e)
		r.Crashes = p.crashesIfInterrupted(e)
	} else if e.mode == share.Relaying {
		r.Crashes = max(e.crashes, 1) // the crash count marks a suspect
	}

	if p.settings.DurableLocks {
		r.Due = e.due // the next leader waits for the lock's end
	}
	if r.Waits() {
		r.AsOf = p.Date.AsOf() // this leader's clock has chosen the lock's end
	}
}

// Saved records that the Store has the last change, and lets the fates in that change take effect. It returns the
// records that the broker has given up by itself, for example because they expired. No member has rejected those, so
// only the caller can report them.
func (p *Partition) Saved(now int64) (givenUp []GivenUp) {
	p.savedChange = p.sentChange
	p.savedFirstUnread = p.sentFirstUnread
	p.window.saved = p.window.sent
	freeBefore := len(p.freeOffsets)
	for _, offset := range p.beingSaved {
		e := p.entryAt(offset)
		if e.fateToReport != nothingToReport {
			givenUp = countGivenUp(givenUp, e)
			e.fateToReport = nothingToReport
		}
		p.enterPhase(now, e) // acts on the fate; appends to freeOffsets if the record can be delivered again
	}
	if len(p.freeOffsets) > freeBefore {
		slices.Sort(p.freeOffsets)
	}
	if len(p.freeOffsets) == 0 {
		p.suspects.skipped = false
	}
	p.dropGone()
	p.endTurnsIfDrained()
	return givenUp
}

// dropGone removes the finished entries, once they are more than half of all.
func (p *Partition) dropGone() {
	if p.goneCount > len(p.entries)/2 {
		p.entries = slices.DeleteFunc(p.entries, func(e entry) bool { return e.phase == gone })
		p.goneCount = 0
	}
}

// IsSaved reports whether the change with this number is saved.
func (p *Partition) IsSaved(change int64) bool { return change <= p.savedChange }

// Idle reports whether the Partition can be dropped without losing state or an unwritten dead letter.
func (p *Partition) Idle() bool { return p.lockCount == 0 && p.AllWritten() }

// AllWritten reports whether every change is saved, and every dead letter written.
func (p *Partition) AllWritten() bool {
	allSaved := !p.needsSave && !p.hasUnsentAccepts() && p.sentChange == p.savedChange
	unwrittenLetters := len(p.dying) + len(p.dyingWithBatchID) // a "dying" record waits for its dead letter
	return allSaved && unwrittenLetters == 0
}
