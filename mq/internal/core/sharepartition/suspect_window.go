package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// To count a crash against the records in flight, a new leader must know which records the last one had handed out. A
// write of the state, called a change, would be too slow for each fetch. Instead each change lists the locked records,
// and announces a window: how many more records the leader may hand out. If the stored state has Next 100 and Window
// 20, the window covers two sets of records:
//
//   - the first 20 that were unread: the offsets 100 to 119;
//   - the lowest 20 free entries. An entry is a record that is read but not finished, and is free if any member may
//     lock it.
//
// The leader hands those out at once, and if it crashes, the next leader suspects them all. The delivery of any other
// record waits for a change.
//
//  1. announce chooses the window of each change, from the size of recent fetches.
//  2. prepareForCrash checks each delivery against the window, and says whether it has to wait for a change.
//  3. Recover, on the next leader, makes suspects of the records within the stored window. It also reserves them: for a
//     few seconds they go only to a member that still runs them and reclaims their locks (reclaim.go). A member that is
//     able to reclaim is the "claimant" of each record that it locks.

// suspectWindow is a Partition's account of its window.
type suspectWindow struct {
	// sent describes the last change that was sent to the Store, and saved the last that the Store has confirmed.
	saved, sent announcement

	// For this leader's next announcement.
	size         int64 // the window, unless demand changes it
	demand       int64 // the window that the deliveries since the last change have needed
	entriesTaken int64 // counts the entries that have stopped being free
	reclaimable  bool  // a claimant has got records within the window, so the next leader must reserve it

	retired bool // this leader is stopping, and hands out no more records

	// What is left of an earlier leader's window.
	suspectsEnd   int64 // the unread records below this offset are suspects
	reservedUntil int64 // until when its ordinary records are reserved; 0 once the longest reservation has ended too
	reserves      bool  // that time had not come at the last Tick
}

// announcement is what one change told the store (State.Next, Window and Reclaimable), and
// suspectWindow.entriesTaken at that time.
type announcement struct {
	next, window, entriesTaken int64
	reclaimable                bool
}

// announce returns the window for a change that is being sent. It follows a growing demand at once, and a falling one
// slowly, so that few deliveries wait for a change.
func (w *suspectWindow) announce(next int64) int64 {
	if demand := min(w.demand, share.WindowMax); demand > 0 {
		withHeadroom := demand + demand/4 + 1
		decayed := w.size - (w.size+31)/32 // less a 32nd, rounded up
		w.size = min(max(withHeadroom, decayed), share.WindowMax)
	}
	w.sent = announcement{next, w.size, w.entriesTaken, w.reclaimable}
	w.demand = 0
	return w.size
}

// prepareForCrash makes sure that the next leader would suspect a record whose delivery is about to begin. leftFree is
// the number of lower entries that the fetch has left free. It returns the change that has to be saved before the
// member gets the record, or 0.
func (p *Partition) prepareForCrash(f *Fetch, e *entry, leftFree int) (change int64) {
	// Turns do not go by offsets, so no window covers them. The next leader must also know what has left the chains.
	if p.rotation != nil {
		return p.saveEntry(e)
	}
	// A member in Plain mode knows nothing of suspects, and a durable lock is saved before the delivery anyway.
	if f.Mode == share.Plain || p.settings.DurableLocks {
		return 0
	}
	if e.offset < p.sentFirstUnread { // read before the last change, so the next lists its lock only on request
		p.alsoToSave = append(p.alsoToSave, e.offset)
	}

	// Two kinds of deliveries always wait for a change:
	//   - a retry, or an entry that still has an earlier delivery's claimant, because Recover passes over those;
	//   - a suspect whose member's crashes are counted, because Recover counts only a first crash.
	outsideWindow := e.phase == retryable || e.claimant != 0
	if outsideWindow || (e.suspect() && f.Mode.CountsCrashes()) {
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
//
// With announced.next 100, offset 104 has position 5. Offset 60 has position 4 if three free entries were taken since.
// If the fetch has also left two lower ones free, skipped is 2, and only a window of 6 or more covers the entry.
func (p *Partition) positionInWindow(announced announcement, e *entry, leftFree int) (position, skipped int64) {
	if e.offset >= announced.next { // the record was unread then, so Recover goes by its offset
		return e.offset - announced.next + 1, 0
	}
	position = p.window.entriesTaken - announced.entriesTaken + 1
	if p.sentChange > p.savedChange { // a change is in flight
		position += int64(len(p.beingSaved)) // its entries may be free in the Store already, and take places there
	}
	return position, int64(leftFree)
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

// Recover makes suspects of the records that the last leader may have handed out within its window. s is the state of
// NewPartition, and the records from the offset end on were appended after that leader's time.
func (p *Partition) Recover(now int64, s share.State, end int64) {
	p.reserveWindow(now, s.ReservedUntil) // continues a reservation that was running under the last leader
	if s.Window == 0 {
		return
	}
	p.window.suspectsEnd = max(p.window.suspectsEnd, min(s.Next+s.Window, end))
	p.needsSave = true
	// Reserve only if members may come to reclaim, and the window has records: unread ones, or entries (s.Runs).
	if s.Reclaimable && (p.window.suspectsEnd > s.Next || len(s.Runs) > 0) {
		p.reserveWindow(now, share.Never) // for as long as a reservation may last
	}

	p.suspectFreeEntries(now, s)
}

// suspectFreeEntries makes suspects of the lowest s.Window free entries. A leader hands out the lowest offset first, so
// it cannot have reached the others.
//
// In a queue ordered by key, an entry is "starved" if it waits only for the key's next records to be read. The last
// leader may or may not have read them. So such an entry is suspected, but takes no place in the window.
func (p *Partition) suspectFreeEntries(now int64, s share.State) {
	freeSeen := int64(0)
	for i := 0; i < len(p.entries) && freeSeen < s.Window; i++ {
		e := &p.entries[i]
		isFree := e.phase == free || e.phase == queued // the last leader may have had no turns
		deliverable := isFree || e.phase == starved
		alreadyMarked := e.suspect() || e.claimant != 0
		if alreadyMarked || !deliverable {
			continue
		}
		if isFree {
			freeSeen++
		}
		p.suspectInWindow(e)
		p.alsoToSave = append(p.alsoToSave, e.offset)
		if isFree && e.due > now { // suspectInWindow has reserved the entry, so it turns from free to waiting
			p.enterPhase(now, e)
		}
	}
	p.pruneFree() // takes the reserved entries off the list of free ones
}

// suspectInWindow marks an entry that an earlier leader may have handed out without saving that.
func (p *Partition) suspectInWindow(e *entry) {
	e.crashes = 1
	e.claimant = share.AnyClaimant // the state does not say which member has got the record
	// Other members wait until due. If nothing is reserved, due is 1, a time long past. With noDue (0), the next
	// leader would take the entry for locked, and reserve it (reserveInherited).
	e.due = noDue + 1
	if p.window.reservedUntil != 0 {
		e.due = p.window.reservedUntil - p.ordinaryReservation() + p.reservationOf(e)
	}
	e.since = p.clockLevel // the sum of the clock's jumps so far, so that due can follow later ones
}

// reserveWindow sets until when the ordinary records of an earlier leader's window are reserved, within one
// reservation's time. A record that waits out its lock may be read only after that time, which is therefore kept.
func (p *Partition) reserveWindow(now, until int64) {
	w := &p.window
	w.reservedUntil = min(until, now+p.ordinaryReservation())
	began := w.reservedUntil - p.ordinaryReservation()
	if began+p.longestReservation() <= now {
		w.reservedUntil = 0
	}

	w.reserves = w.reservedUntil > now
	if w.reserves {
		p.wakeAt = min(p.wakeAt, w.reservedUntil)
	}
}

// LastReservedUnread returns the last unread offset at which a member may still run a record that must run apart.
func (p *Partition) LastReservedUnread() (offset int64, exists bool) {
	w := &p.window
	return w.suspectsEnd - 1, w.reservedUntil != 0 && w.suspectsEnd > p.firstUnread && !p.settings.OwnNetwork
}

// stepWindow lets the window's reservation keep its remaining time when the clock steps.
func (p *Partition) stepWindow(by int64) {
	if p.window.reservedUntil != 0 {
		p.window.reservedUntil += by
		p.wakeAt = min(p.wakeAt, p.window.reservedUntil)
	}
}
