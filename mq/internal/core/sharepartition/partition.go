package sharepartition

import (
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A Partition has an entry for each record that the group has read and not finished. An entry's fate says what is to
// become of the record, and its phase says what the record waits for now. The fate is Open (to be delivered), Done, or
// a reason for giving the record up (Rejected, Exhausted, Expired).
//
// A new leader continues from what the Store, the share coordinator's state, has saved. So a fate takes effect only
// once it is saved. When a member accepts a record, for example:
//
//  1. setFate gives the entry the fate Done, and the phase saving.
//  2. Change (changes.go) collects such entries into a change: a numbered write, which the caller sends to the Store.
//  3. When the Store has confirmed it, Saved calls enterPhase, which moves each entry on.
//
// The phase depends on the fate:
//
//	fate      next phase
//	Done      gone, which unblocks the next record with the same key
//	Open      free; or waiting until its retry is due, and then retryable
//	given up  dying, until its dead letter is written

const (
	// noDue is the entry.due of a record that has neither a wait nor a batch id.
	noDue = 0
	// nothingToReport is the entry.fateToReport of a record that the broker has not given up by itself.
	nothingToReport = share.Open
)

// Holder identifies a member's session with this broker.
type Holder uint64

// phase says what an entry waits for.
type phase uint8

const (
	blocked       phase = iota // behind an earlier record of its key
	behindVersion              // behind an older version of its job; see versions.go
	starved                    // first of its key, but the key's next records must be read from the log first
	queued                     // waits for its key's turn; see key_turns.go
	free                       // any member may lock it
	retryable                  // like free, after a wait; see retries.go
	locked                     // a member has it
	saving                     // its new fate is on the way to the Store
	waiting                    // for the time of its retry
	dying                      // given up; its dead letter is not written yet
	gone                       // finished; the entry awaits removal
)

// entry is a record that is not finished.
//
// A member that is running the record during a change of leader, or when its connection breaks, is its claimant. The
// leader reserves the record for a while, so that the claimant can reclaim its lock.
//
// A given-up record gets a batch id, which is saved before its dead letter is sent. If the next leader sends the letter
// again, the id shows that to be a duplicate.
//
// The fields due and since serve several purposes:
//
//	the entry is    due                                 since
//	locked          when the lock ends                  when the lock began
//	otherwise Open  when to retry; 0: at once           Partition.clockLevel when due was set
//	given up        the dead letter's batch id, or 0    not used
//
// If the wall clock is set back, clockLevel falls below since, and dueOf makes the retry earlier by the difference. A
// new leader's clockLevel starts at 0, so loadEntries sets since to how far the clock has gone back from asOf.
type entry struct {
	offset    int64
	due       int64
	since     int64
	asOf      int64  // under a doubtful clock, a date saved with due: at most due-asOf is left to wait; else 0
	graceFrom int64  // when a fetch first passed over the job (unwanted.go), or 0
	key       uint64 // the hash by which the record is ordered or takes turns, or 0
	name      int64  // the hash of the id if the record is a version (versions.go), or noName
	nextOfKey int64  // the next entry of the same key, 0 if there is none
	holder    Holder
	// excludingFilters has a bit for each filter that is known to exclude the record. See selection.
	excludingFilters uint64
	claimant         share.Claimant // of the last delivery, until that has ended
	firstFetchSize   int32          // how many records were first delivered together with it
	renewal          int32          // locked: with DurableLocks, the duration of a lock that may be renewed without a save, or 0
	deliveries       int16          // deliveries that have ended
	phase            phase
	fate             share.Fate
	deferredFate     share.Fate // Done or Expired, if decided while it was held or blocked; else Open; not saved
	mode             share.Mode // locked: that of its fetch
	crashes          share.Crashes
	link             share.Link
	slot             slot // not saved
	jobRule          bool // locked: its member has a job queue
	waitReported     bool // a fetch has reported that it waits because of crashes; not saved
	cancelled        bool // the record is not to be delivered again
	postponesKey     bool // its key waits for its retry
	retry            bool // locked: it was retryable
	awaitsWorker     bool // free: no filter matches it (unwanted.go); as valid as excludingFilters; not saved
	overtaken        bool // it is given up for a newer version; not saved
	requeued         bool // a handler has released it without a wait; not saved
	expiresQuietly   bool // the record is meant to expire (HeaderQuiet), so that is no loss; not saved
	timedRequest     bool // it is a request with a deadline; not saved
	mayHaveReply     bool // see ReasonReplied; also set where no member could say so; not saved
	// fateToReport says why the broker, and not a member, has given the record up. That is reported after the save.
	fateToReport share.Fate
}

// Partition is one group's progress in one partition, while one broker leads the partition. Times are in milliseconds.
// It is not safe for concurrent use.
type Partition struct {
	// Topic is the name of the partition's topic. The caller sets it before the first fetch.
	Topic string
	// ExpiryLag is subtracted from now when times to live are checked. It is 0 unless the brokers' clocks disagree.
	ExpiryLag int64
	// Date is the last reading of the clock. Without it, no stored date counts as coming from a slow clock.
	Date share.Date
	// Host serves turns by key, and the records with HeaderCoalesce. The caller sets it before the first fetch.
	Host CoalesceHost
	// SavesAcceptsLater lets an accept take effect before it is saved (unsaved_accepts.go). It may change at any time.
	SavesAcceptsLater bool

	group       string
	settings    *share.Settings
	firstUnread int64 // the first offset that the group has not read
	// entries is in offset order; goneCount counts those that await removal, and lockCount those that are locked.
	entries              []entry
	goneCount, lockCount int
	freeOffsets          []int64            // offsets of the free entries, ascending
	dying                []int64            // offsets of the dying entries without a batch id, oldest first
	dyingWithBatchID     []int64            // offsets of the dying entries with a batch id
	batchIDChange        int64              // the change that saves the last batch id
	reasons              map[int64]string   // the members' reasons for dying records
	cancelledLocks       map[int64]int64    // by offset, the change that saves a cancellation, until its holder confirms
	lostLocks            map[int64]int64    // by offset, the steady time at which a replaced claimant's lock ends; not saved
	outran               []int64            // the last cancelled records that have succeeded before their holders knew; not saved
	lastOfKey            map[uint64]int64   // by key, the offset of its last entry
	versions             map[int64]versions // by name

	backlogs  backlogs      // for each busy key, the records that have no entries and wait only in the log
	rotation  *rotation     // nil unless the keys take turns
	retries   retries       // the retryable entries
	window    suspectWindow // tells the next leader which records may have been handed out since the last save
	suspects  suspectRule   // decides how long suspects wait
	selection selection     // applies the members' filters
	stats     deliveryStats

	coalescing coalescing // skips the copies of jobs that have run

	// Duplicates are detected by message id. Provisional records were read only to cancel or expire one of them, and
	// reviewProvisional has them read again if the settings for order or duplicates change before the next delivery.
	recentIDs    dedupWindow
	idsReadTo    int64 // ids have been read up to here; below firstUnread only while they are reread
	provisional  share.Provisional
	currentRules int64        // the Settings.readingRules that apply to provisional records
	toChain      []chainPlace // filled by rejudge, while the provisional records are read again

	// anyReserved says that an entry was reserved at the last Tick or since. It leaves out the entries that wait
	// out a lock, which may last for days.
	anyReserved bool

	wakeAt     int64 // no lock or backoff ends earlier
	nextScanAt int64 // backoffs wake Tick no earlier than this plus clockLevel; see entriesPerMilli
	clockLevel int64 // the sum of all jumps of the wall clock

	// Changes are numbered, and at most one is in flight: sentChange is savedChange or savedChange+1.
	sentChange, savedChange int64
	sentFirstUnread         int64   // firstUnread, as of the last change that was sent
	savedFirstUnread        int64   // firstUnread, as of the last change that was saved
	requeueChange           int64   // the last change that frees a record at once; deliveries wait for it
	acceptsChange           int64   // the last change with accepts that took effect before it was saved
	needsSave               bool    // another change is to be sent
	needsConfirmation       bool    // likewise, but only to confirm that the broker still leads
	decided, beingSaved     []int64 // entries being saved: by the next change, and by the change in flight
	alsoToSave              []int64 // other entries that the next change saves
}

// NewPartition continues from the Store's state. The records from s.Recall to s.Next are reread for their message ids.
func NewPartition(now int64, group string, set *share.Settings, s share.State) *Partition {
	p := &Partition{
		group: group, settings: set, idsReadTo: s.Recall, wakeAt: share.Never,
		firstUnread: s.Next, sentFirstUnread: s.Next, savedFirstUnread: s.Next,
		reasons: map[int64]string{}, lastOfKey: map[uint64]int64{},
	}
	p.stats.dropped = s.Dropped
	p.suspects = suspectRule{jobQueue: set.DeadLetters != "", clientStarted: now} // a guess until the first fetch
	if set.Turns || slices.ContainsFunc(s.Runs, func(r share.Run) bool { return r.Link != share.UntilFinished || r.PostponesKey }) {
		p.rotation = newRotation(set.KeyTurns)
	}
	heads := p.loadEntries(now, s.Runs)

	p.window = suspectWindow{saved: announcement{next: s.Next}, sent: announcement{next: s.Next}, suspectsEnd: s.SuspectsEnd}
	p.backlogs.load(&s)
	p.endBacklogs() // removes the empty ones
	for _, offset := range heads {
		e := p.entryAt(offset)
		p.reserveInherited(now, e) // for its claimant, if it has one
		p.dateInheritedCrash(now, e)
		if e.postponesKey && p.dueOf(e) > now {
			p.rotation.postpone(e.key, e.offset, p.steady(p.dueOf(e)))
		}
		p.enterPhase(now, e)
	}

	p.provisional = s.Provisional
	p.currentRules = s.Provisional.Under // the rules under which those records were read
	p.reviewProvisional()
	return p
}

// loadEntries adds a blocked entry for each record of the saved runs. It returns the offsets of the entries that wait
// behind no other record of their key.
func (p *Partition) loadEntries(now int64, runs []share.Run) (heads []int64) {
	listed := share.State{Next: p.firstUnread, Runs: runs}
	p.entries = make([]entry, 0, min(listed.Pending(), share.PendingMax))

	for _, r := range runs {
		e := entry{
			fate: r.Fate, name: r.Name, key: r.Key, link: r.Link, claimant: r.Claimant,
			cancelled: r.Cancelled, postponesKey: r.PostponesKey,
			due: r.Due, asOf: r.AsOf, since: setBackSince(r.AsOf, now), graceFrom: r.GraceFrom,
			deliveries: r.Count, crashes: r.Crashes, firstFetchSize: int32(r.Last - r.First + 1),
			mayHaveReply: true, // only the last leader knew
		}
		for e.offset = r.First; e.offset <= r.Last; e.offset++ {
			p.inheritRenewedLock(now, &e, r.Renewal) // the last leader may have renewed the lock without a save
			p.inheritLastError(&e, r.LastError)
			if _, first := p.addEntry(e); first {
				heads = append(heads, e.offset)
			}
		}
	}
	return heads
}

// Configure replaces the settings.
func (p *Partition) Configure(set *share.Settings) {
	if set.Grace != p.settings.Grace {
		p.reviewGraceDates()
	}
	p.settings = set
	p.reviewTurns()
	p.reviewProvisional()
}

// rereadsIDs reports whether the group must read earlier records again, from idsReadTo on, for the message ids by which
// it detects duplicates.
func (p *Partition) rereadsIDs() bool { return p.idsReadTo < p.firstUnread }

// isChained reports whether an entry is in its key's chain.
func (e *entry) isChained() bool { return e.key != 0 && e.link != share.Unlinked }

// addEntry appends a blocked entry, and reports whether it is the first of its key.
func (p *Partition) addEntry(e entry) (_ *entry, first bool) {
	first = true
	if e.isChained() {
		if last, ok := p.lastOfKey[e.key]; ok {
			p.entryAt(last).nextOfKey = e.offset
			first = false
		}
		p.lastOfKey[e.key] = e.offset
	}
	p.addVersion(&e)
	p.entries = append(p.entries, e)
	return &p.entries[len(p.entries)-1], first
}

// entryIndex returns the position of the first entry at or after an offset.
func (p *Partition) entryIndex(offset int64) int {
	if len(p.entries) > 0 { // while a backlog drains, the offsets are mostly consecutive
		i := offset - p.entries[0].offset
		if 0 <= i && i < int64(len(p.entries)) && p.entries[i].offset == offset {
			return int(i)
		}
	}
	return sort.Search(len(p.entries), func(i int) bool { return p.entries[i].offset >= offset })
}

// entryAt returns an entry that exists.
func (p *Partition) entryAt(offset int64) *entry { return &p.entries[p.entryIndex(offset)] }

// findEntry returns the entry of an offset, or nil.
func (p *Partition) findEntry(offset int64) *entry {
	if i := p.entryIndex(offset); i < len(p.entries) && p.entries[i].offset == offset {
		return &p.entries[i]
	}
	return nil
}

// enterPhase moves an entry to the phase that its fate calls for. The caller sorts freeOffsets afterwards.
func (p *Partition) enterPhase(now int64, e *entry) {
	// A key's later records may wait in the log without entries, as its backlog. That is saved as a flag on the key's
	// last entry, which therefore must not finish until the next records have entries.
	if b := p.backlogAfter(e); b != nil {
		e.phase = starved
		p.backlogs.setStarving(b, true)
		return
	}
	if p.rotation != nil {
		p.reviewTurn(now, e)
	}

	switch {
	case e.fate == share.Open:
		p.enterOpenPhase(now, e)
	case e.fate == share.Done:
		p.removeEntry(now, e)
	case e.due != noDue: // it holds the batch id of the dead letter
		e.phase = dying
		p.dyingWithBatchID = append(p.dyingWithBatchID, e.offset)
	default:
		e.phase = dying
		p.dying = append(p.dying, e.offset)
	}
}

// removeEntry marks a finished entry as gone, and unblocks the next record of its key, and its next version.
func (p *Partition) removeEntry(now int64, e *entry) {
	p.leaveKey(e)
	e.phase = gone
	p.goneCount++
	delete(p.reasons, e.offset)
	delete(p.stats.lastErrors, e.offset)
	p.coalescing.deleteRun(e.offset)
	delete(p.coalescing.lastRuns, e.offset)

	if e.name != noName {
		p.removeVersion(now, e)
	}
	if e.nextOfKey != 0 {
		p.enterPhase(now, p.entryAt(e.nextOfKey))
	}
}

// leaveKey stops counting the first entry of a key among that key's entries.
func (p *Partition) leaveKey(e *entry) {
	if !e.isChained() {
		return
	}
	if b := p.backlogs.byKey[e.key]; b != nil {
		b.entries = max(b.entries-1, 0)
	}
	if e.nextOfKey == 0 {
		delete(p.lastOfKey, e.key)
	}
}

// enterOpenPhase is enterPhase for a record that is still to be delivered.
func (p *Partition) enterOpenPhase(now int64, e *entry) {
	// A delivery is saved and counted before it begins if the group has DurableLocks, or if the record is a suspect. So
	// an earlier leader may have used up the last delivery. So may a reservation for a member that ignores suspects.
	countedInAdvance := p.settings.DurableLocks || e.suspect() || e.claimant != 0
	switch {
	case e.claimant != 0 && p.dueOf(e) > now: // reserved for a member that may still be running it
		e.phase = waiting
		p.keepWaiting(e)
	case e.cancelled && !p.mayBeRunning(now, e):
		p.setFate(e, share.Done, noDue)
	case e.deferredFate != share.Open:
		p.setFate(e, e.deferredFate, noDue)
	case p.isOvertaken(now, e):
		p.overtake(e)
	case p.dueOf(e) > now:
		e.phase = waiting
		p.keepWaiting(e)
	case countedInAdvance && e.deliveries >= p.settings.DeliveriesMax:
		p.setFate(e, share.Exhausted, noDue)
	case p.hasOlderVersion(e):
		p.waitForVersion(now, e)
	case p.rotation != nil && e.takesTurns():
		p.queueForTurn(e)
	case e.due != noDue && !e.suspect() && e.claimant == 0: // the wait before an ordinary retry is over
		e.phase = retryable
		p.retries.add(e)
	default:
		e.phase = free
		p.freeOffsets = append(p.freeOffsets, e.offset)
	}
}

// setFate gives an entry a fate, which takes effect once it is saved. due is the time of the retry for the fate
// Open, or the batch id for a dead letter. Three rules, in this order, override the caller's choice:
//
//  1. A cancelled record is Done.
//  2. An Open record without deliveries left is Exhausted.
//  3. A record that is given up is Done if the group has no dead letters, or none for expired records.
//  4. So is a request with a deadline, in the queue that has its topic's name. Its caller gets an error, and a redrive
//     would drop it. After a reply the caller gets no error, so only the letter tells of the failure.
func (p *Partition) setFate(e *entry, fate share.Fate, due int64) {
	if e.cancelled {
		fate = share.Done
		delete(p.cancelledLocks, e.offset)
	}
	if fate == share.Open && e.deliveries >= p.settings.DeliveriesMax {
		fate = share.Exhausted
		due = noDue
	}

	// Note a loss before rule 3 hides it.
	meantToExpire := fate == share.Expired && e.expiresQuietly
	isLoss := fate.GivesUp() && !meantToExpire
	if isLoss && e.fate == share.Open {
		e.fateToReport = fate // the caller resets this after a member's verdict
	}
	getsNoLetter := p.settings.DeadLetters == "" || (fate == share.Expired && e.fate == share.Open && p.settings.DropsExpired())
	callerFails := e.timedRequest && !e.mayHaveReply && p.group == p.Topic
	getsNoLetter = getsNoLetter || (callerFails && e.fate == share.Open)
	if isLoss && getsNoLetter {
		p.stats.dropped++
	}

	if fate != share.Open && getsNoLetter {
		fate = share.Done
	}
	if fate == share.Exhausted && e.fate == share.Open {
		p.coalescing.keepLastRun(e.offset)
	}
	// dueInThisRound is a time long past, for a retry that a member has given back unhandled.
	if fate == share.Open && (due == noDue || due == dueInThisRound) { // the record needs no wait once it is saved
		p.requeueChange = p.sentChange + 1
	}
	if e.phase == free {
		p.window.entriesTaken++ // the window counts the entries that stop being free
	}

	e.phase = saving
	e.claimant = 0
	e.renewal = 0
	e.fate = fate
	e.due = due
	e.since = p.clockLevel
	e.asOf = p.Date.AsOf()
	p.decided = append(p.decided, e.offset)
	p.needsSave = true
}

// WakeAt returns the earliest time at which Tick has work.
func (p *Partition) WakeAt() int64 {
	at := min(p.wakeAt, p.graceEnd(p.selection.oldestGraceFrom))
	if p.KeysWait() {
		return min(at, p.rotation.resting.items[0].restsUntil+p.clockLevel)
	}
	return at
}

// entriesPerMilli spaces the scans that retries cause, since Tick looks at every entry. After a scan of 256,000
// entries, no retry wakes Tick for a second. The retries of that second come late, and share their reads and writes.
const entriesPerMilli = 256

// keepWaiting notes an entry in the phase waiting, until the next Tick.
func (p *Partition) keepWaiting(e *entry) {
	endsSoon := e.reserved() && !p.settings.DurableLocks && !p.waitsOutLock(e)
	p.anyReserved = p.anyReserved || endsSoon
	p.wakeForWait(p.dueOf(e))
}

// wakeForWait schedules a Tick for the end of an entry's wait, or for the next allowed scan if that is later.
func (p *Partition) wakeForWait(end int64) {
	p.wakeAt = min(p.wakeAt, max(end, p.nextScanAt+p.clockLevel))
}

// Tick ends the locks and backoffs that are due, and the waits of keys and of unwanted jobs.
func (p *Partition) Tick(now int64) {
	if p.rotation != nil {
		p.rotation.advance(p.steady(now))
	}
	if now >= p.graceEnd(p.selection.oldestGraceFrom) {
		p.endGracePeriods(now)
	}
	if now < p.wakeAt {
		return
	}
	p.wakeAt = share.Never
	p.anyReserved = false
	p.nextScanAt = now - p.clockLevel + int64((len(p.entries)-p.goneCount)/entriesPerMilli)
	// The records that the last leader may have handed out are reserved. End that if it is due, or set wakeAt for it.
	p.reserveWindow(now, p.window.reservedUntil)
	p.endLostLocks(now)

	for i := range p.entries {
		switch e := &p.entries[i]; {
		case e.phase == waiting && p.dueOf(e) > now:
			p.keepWaiting(e)
		case e.phase == waiting:
			if e.claimant > share.AnyClaimant { // its member has not come to reclaim it
				p.stats.noteFailure(e.offset, reasonVanished)
			}
			p.enterPhase(now, e)
		case e.phase == locked && e.due > now:
			p.wakeAt = min(p.wakeAt, e.due)
		case e.phase == locked:
			p.endWithoutVerdict(now, e)
		}
	}
	slices.Sort(p.freeOffsets)
}
