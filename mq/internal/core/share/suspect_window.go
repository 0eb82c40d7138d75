package share

// A record that was in flight during a crash may have caused the crash, and is called a suspect (suspects.go). So a new
// leader must know which records the last one had handed out. A write for each fetch would be too slow. Instead each
// write of the state lists the locked records, and announces a window: how many more records the leader may hand out.
//
// Say the stored state has Next 100 and Window 20. The leader hands out the offsets 100 to 119 without waiting for a
// write, but 120 has to wait for one. If the leader crashes, the next one suspects all of 100 to 119. Free entries
// below Next are covered too: the window includes the lowest 20 of them.
//
// Invariant: a record that is handed out is listed in the stored state, or lies within that state's window.
//
//  1. announce chooses the window of each write, from the size of recent fetches.
//  2. prepareForCrash checks each delivery against the window, and says whether it has to wait for a write.
//  3. Recover, on the next leader, makes suspects of the records within the stored window. It also reserves them: for a
//     few seconds they go only to a member that still runs them, and reclaims their locks (reclaim.go).

// The writes are numbered, and are called changes. A change is first "sent" to the Store, and "saved" once the Store
// confirms it. An entry's claimant is the member that may reclaim its lock from a new leader, or 0.

// windowMax bounds State.Window.
const windowMax = 4096

// suspectWindow is a Partition's account of its window.
type suspectWindow struct {
	// saved and sent describe the last change that was saved, and the last that was sent. The store may have either.
	saved, sent   announcement
	size          int64 // of the next change, unless demand raises it
	demand        int64 // the window that the deliveries since the last change have needed
	entriesTaken  int64 // counts the entries that have stopped being free
	suspectsEnd   int64 // the records from Partition.firstUnread to this offset are suspects
	retired       bool  // the leader hands out no more records
	reclaimable   bool  // a member that reclaims its locks has got records within the window
	reservedUntil int64 // until when an earlier leader's window is reserved; 0 if it is not
}

// announcement is what one change told the store (State.Next, Window and Reclaimable), and
// suspectWindow.entriesTaken at that time.
type announcement struct {
	next, window, entriesTaken int64
	reclaimable                bool
}

// Recover makes suspects of the records that the last leader may have handed out within its window. s is the state of
// NewPartition, and the records from the offset end on were appended after that leader's time.
func (p *Partition) Recover(now int64, s State, end int64) {
	p.reserveWindow(now, s.ReservedUntil)
	if s.Window == 0 {
		return
	}
	p.window.suspectsEnd = max(p.window.suspectsEnd, min(s.Next+s.Window, end))
	p.needsSave = true
	// Reserve only if members may come to reclaim, and the window has records: unread ones, or entries (s.Runs).
	if s.Reclaimable && (p.window.suspectsEnd > s.Next || len(s.Runs) > 0) {
		p.reserveWindow(now, Never) // for as long as a reservation may last
	}

	// A leader hands out the lowest free offset first, so it cannot have reached an entry behind s.Window others.
	freeSeen := int64(0)
	for i := 0; i < len(p.entries) && freeSeen < s.Window; i++ {
		e := &p.entries[i]
		deliverable := e.phase == free || e.phase == starved
		alreadyMarked := e.suspect() || e.claimant != 0
		if alreadyMarked || !deliverable {
			continue
		}
		if e.phase == free {
			freeSeen++
		}
		p.suspectInWindow(e)
		p.alsoToSave = append(p.alsoToSave, e.offset)
		if e.phase == free && e.due > now { // the entry is reserved now, and has to wait
			p.enterPhase(now, e)
		}
	}
	p.pruneFree()
}

// suspectInWindow marks an entry that an earlier leader may have handed out without saving that.
func (p *Partition) suspectInWindow(e *entry) {
	e.crashes = 1
	if p.settings.LongJobs { // all brokers support the reclaiming of locks
		e.claimant = anyClaimant                     // the state does not say which member has got the record
		e.due = max(p.window.reservedUntil, noDue+1) // with noDue, the next leader would begin a reservation
		e.since = p.clockLevel                       // so that due can follow later steps of the clock
	}
}

// reserveWindow sets until when the records of an earlier leader's window are reserved, within one reservation's time.
func (p *Partition) reserveWindow(now, until int64) {
	if until <= now {
		p.window.reservedUntil = 0
		return
	}
	p.window.reservedUntil = min(until, p.reservationEnd(now))
	p.wakeAt = min(p.wakeAt, p.window.reservedUntil)
}

// stepWindow lets the window's reservation keep its remaining time when the clock steps.
func (p *Partition) stepWindow(by int64) {
	if p.window.reservedUntil != 0 {
		p.window.reservedUntil += by
		p.wakeAt = min(p.wakeAt, p.window.reservedUntil)
	}
}

// prepareForCrash makes sure that the next leader would suspect a record whose delivery is about to begin. leftFree is
// the number of lower entries that the fetch has left free. It returns the change that has to be saved before the
// member gets the record, or 0.
func (p *Partition) prepareForCrash(f *Fetch, e *entry, leftFree int) (change int64) {
	// A Plain member knows nothing of suspects, and a durable lock is saved before the delivery anyway.
	if f.Mode == Plain || p.settings.DurableLocks {
		return 0
	}
	if e.offset < p.sentFirstUnread { // an earlier change has covered the entry, so the next must list it again
		p.alsoToSave = append(p.alsoToSave, e.offset)
	}
	// Recover passes over retries and entries with a claimant, so no window covers them. A suspect needs a write too if
	// its member runs suspects alone, since that depends on an exact count of crashes.
	outsideWindow := e.phase == retryable || e.claimant != 0
	if outsideWindow || (e.suspect() && f.Mode.isolates()) {
		return p.ForceChange()
	}

	w := &p.window
	w.reclaimable = w.reclaimable || p.claimantOf(f) != 0
	// The next window should hold this whole fetch: the records that it has taken, and those that it still wants.
	w.demand = max(w.demand, int64(min(f.taken+f.Records, p.settings.LocksMax)))
	// A crash now may leave either change in the store, so the record must lie within both windows.
	for _, announced := range [...]announcement{w.saved, w.sent} {
		position, skipped := p.positionInWindow(announced, e, leftFree)
		w.demand = max(w.demand, position)
		beyondWindow := position+skipped > announced.window
		wouldNotBeReserved := w.reclaimable && !announced.reclaimable
		if beyondWindow || wouldNotBeReserved {
			change = p.ForceChange()
		}
	}
	return change
}

// positionInWindow returns an entry's position, counted from 1, among the records that were handed out since an
// announcement. skipped is the number of other entries that Recover would count before it reaches this entry.
func (p *Partition) positionInWindow(announced announcement, e *entry, leftFree int) (position, skipped int64) {
	if e.offset >= announced.next { // the record was unread then, so Recover goes by its offset
		return e.offset - announced.next + 1, 0
	}
	position = p.window.entriesTaken - announced.entriesTaken + 1
	if p.sentChange > p.savedChange {
		position += int64(len(p.beingSaved)) // these entries may be free in the store already
	}
	return position, int64(leftFree)
}

// announce returns the window for a change that is being sent. It follows a growing demand at once, and a falling one
// slowly, so that few deliveries wait for a change.
func (w *suspectWindow) announce(next int64) int64 {
	if demand := min(w.demand, windowMax); demand > 0 {
		withHeadroom := demand + demand/4 + 1
		decayed := w.size - (w.size+31)/32 // less a 32nd, rounded up
		w.size = min(max(withHeadroom, decayed), windowMax)
	}
	w.sent = announcement{next, w.size, w.entriesTaken, w.reclaimable}
	w.demand = 0
	return w.size
}

// CloseWindow closes the window when a receiver has left, so that the next leader suspects only what is locked. It
// returns the change that saves this, or 0.
func (p *Partition) CloseWindow() (change int64) {
	w := &p.window
	w.size = 0
	w.demand = 0
	w.reclaimable = false
	if w.saved.window+w.sent.window == 0 {
		return 0
	}
	return p.ForceChange()
}
