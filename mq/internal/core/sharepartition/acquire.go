package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file locks records for a member that fetches. A Partition does no I/O, so it alternates with its caller:
//
//  1. NextReadOffset names the offset that the Partition needs next.
//  2. The caller reads a Page, a range of decoded records, that includes the offset.
//  3. Acquire uses the page.
//  4. The caller repeats these steps until NextReadOffset returns false.
//
// An entry is the state of a record that the group has read and not finished. The records from p.firstUnread on have
// none yet. NextReadOffset picks the first of these needs that applies, and Acquire serves the same one:
//
//	need             when                                        Acquire
//	ids              a new leader lacks the recent message ids   rereads them, to detect duplicates
//	a backlog        a busy key is running out of entries        gives its next records entries
//	retries          released records have ended their wait      locks them (acquireListed)
//	free entries     records are read, but nobody holds them     locks them (acquireListed), and goes on to unread ones
//	unread records   otherwise                                   gives them entries, and locks them (acquireNew)
//
// Backlogs arise where records are ordered by key. There only the first unfinished record of a key can be locked. If
// many wait behind it, the later ones get no entries, and stay in the log as the key's backlog.
//
// Where keys take turns, key_turns.go replaces the last three rows.

// Fetch is one pass of a member over a partition, by ascending offsets.
type Fetch struct {
	Holder   Holder         // the member's session with this broker
	Claimant share.Claimant // identifies the member to later leaders, so that it can reclaim its locks; may be 0
	// Filter is the member's own. If it is nil, that of the Settings applies.
	Filter *share.Filter
	// Mode says what the fetch does with suspects. If it counts crashes, then Worker and Now decide which of them wait.
	Mode share.Mode
	share.Worker
	Now int64
	// Prefers says whether the pass takes retries or other records. With InTurn the partition alternates.
	Prefers share.Preference
	// Records and Bytes are what the fetch may still take. Unless it is Strict it finishes the batch that it has begun
	// (KIP-1206).
	Records, Bytes int
	Strict         bool

	// The results:

	// Got is what the last call of Acquire has locked.
	Got []Delivery
	// Change is the number of a write of the Partition's state. Unless it is 0, that write has to be saved before the
	// member gets the records.
	Change int64
	// Suspects reports that a StopAtSuspect fetch has stopped at a last try.
	Suspects bool
	// Held reports the suspects that have begun to wait, for the log.
	Held Held
	// Reclaimable reports that the member can ask a later leader for the locks that it has got.
	Reclaimable bool
	// Reserved reports that records may be held back for members to reclaim.
	Reserved bool
	// RetriesLeft reports that the partition may have retries which the pass has not taken.
	RetriesLeft bool
	// Expiring reports that the member has got a record with a time to live. It is also set for a Relaying member,
	// which may apply a time to live of its own.
	Expiring bool
	// ClockLag is the most milliseconds by which a broker's slow clock has dated such a record's append too early.
	ClockLag int64
	// AcceptDelay is how long the member may hold back its accepts, in milliseconds. The caller sets it.
	AcceptDelay uint8

	// The progress of the pass:

	freeScannedTo    int64 // the pass has looked at the free entries below this offset
	retriesScannedTo int64 // likewise for p.retries.round, the retries that are being handed out
	takesRetries     bool  // the last page was asked for because of a retry
	readsAhead       bool  // the last page was asked for to learn of all keys that want a turn
	readTo           int64 // the pass reads ahead up to this offset; 0: not known yet
	turnsWanted      int   // how many turns the pass has yet to be granted
	taken            int   // how many records it has locked
	limit            int   // bounds taken, see throttle; 0: no limit
	complete         bool  // the pass takes nothing more
}

// Delivery is a record that a member has locked, for the Count-th time.
type Delivery struct {
	*share.Record
	Count   int16
	Crashes share.Crashes // not set in the mode Plain
	Retry   bool          // likewise
}

// NextReadOffset returns the offset that the next page of a fetch must include, or false if the fetch is complete.
func (p *Partition) NextReadOffset(f *Fetch) (int64, bool) {
	p.noteWorker(f)
	f.Reserved = p.window.reserves || p.anyReserved
	suspended := p.settings.Paused || p.Requeuing()
	if f.complete || !p.hasCapacity(f) || suspended {
		return 0, false
	}
	if p.rereadsIDs() {
		return p.idsReadTo, true // how far the rereading has come
	}
	if p.backlogs.starvingCount > 0 {
		return p.backlogs.starvedAt(), true // a backlog starves when its key is running out of entries
	}
	if p.rotation != nil {
		return p.nextInTurn(f)
	}

	if offset, ok := p.nextRetry(f); ok {
		f.takesRetries = true
		return offset, true
	}
	if f.Prefers == share.RetriesFirst || (f.takesRetries && f.taken > 0) { // a pass for retries takes nothing else
		return 0, false
	}

	f.takesRetries = false
	if offset, ok := p.firstFree(f); ok {
		return offset, true
	}
	return p.firstUnread, f.Mode != share.Alone && !p.AtLimit()
}

// Requeuing reports whether a release without a wait is being saved. Nothing is handed out meanwhile, so that the
// record keeps its place.
func (p *Partition) Requeuing() bool { return !p.IsSaved(p.requeueChange) }

// hasCapacity reports whether both the fetch's budget and the group's limit of locks allow another record. A retired
// leader is stopping, and hands out none.
func (p *Partition) hasCapacity(f *Fetch) bool {
	hasBudget := f.Records > 0 && f.Bytes > 0
	return hasBudget && p.lockCount < p.settings.LocksMax && !p.window.retired
}

// Acquire uses the page that NextReadOffset has just asked for. Its cases are the rows of the table above.
func (p *Partition) Acquire(now int64, f *Fetch, page *share.Page) {
	f.Got = f.Got[:0]
	p.noteWorker(f)
	if page.Only != nil && !p.ReadsListed(f) { // page.Only: just some records were decoded, but the need has changed
		return
	}
	if p.rereadsIDs() {
		p.rebuildIDs(now, page)
		return
	}
	if p.backlogs.starvingCount > 0 {
		p.refillBacklogs(page)
		return
	}

	if p.rotation != nil && f.readsAhead {
		p.readAheadForTurns(now, f, page)
		return
	}
	if f.takesRetries {
		p.retries.round = p.acquireListed(now, f, page, p.retries.round, f.retriesScannedTo)
		f.retriesScannedTo = page.To
		return
	}

	p.freeOffsets = p.acquireListed(now, f, page, p.freeOffsets, f.freeScannedTo)
	unread := p.firstUnread
	readsOn := !f.complete && unread < page.To && p.rotation == nil
	if readsOn && unread < p.window.suspectsEnd {
		// The unread records are suspects, which only acquireListed deals with. So they become free entries, and a
		// later call takes them.
		p.ReadAhead(now, page, p.window.suspectsEnd)
		f.freeScannedTo = unread
		f.complete = len(f.Got) > 0 // reading this page again could put a batch into the response twice
		return
	}
	if readsOn && f.Mode != share.Alone {
		p.acquireNew(now, f, page)
	}
	f.freeScannedTo = page.To
}

// acquireListed locks entries of a page, from an offset on. offsets lists the candidates, ascending, and the result
// lists those that are left.
func (p *Partition) acquireListed(now int64, f *Fetch, page *share.Page, offsets []int64, from int64) []int64 {
	first, _ := slices.BinarySearch(offsets, max(from, page.From)) // entries before the page are for other members
	// The list is filtered in place: offsets[:kept] stay, offsets[kept:i] are to be cut out, and the rest is unseen.
	i, kept := first, first
	keep := func() {
		offsets[kept] = offsets[i]
		kept++
	}
	for ; i < len(offsets) && offsets[i] < page.To; i++ {
		if !page.Covers(offsets[i]) { // the record was not decoded
			keep()
			continue
		}

		e := p.entryAt(offsets[i])
		r := page.At(offsets[i])
		if r == nil {
			p.finishMissing(e)
			continue
		}
		headers := share.QueueHeadersOf(r, p.Topic)
		mustWait := p.learnKey(e, r) || p.learnName(e, &headers)
		if mustWait {
			continue
		}
		if headers.Coalesce && p.skipIfCovered(r, headers) {
			if replaced := p.finishCopy(e, offsets[i:]); replaced {
				i-- // another entry is at this position now
			}
			continue
		}
		if p.skipsForCrashes(f, e) || p.awaitsKey(e) {
			keep()
			continue
		}
		if !p.memberWants(f, r, headers) {
			staysFree := p.leaveOrDrop(now, f, e, r, headers) // for another member, if one wants it
			if staysFree && e.slot == granted {
				p.returnTurn(e)
			} else if staysFree {
				keep()
			}
			continue
		}
		if f.Mode.CountsCrashes() && p.crashedTooOften(e) {
			p.setFate(e, share.Exhausted, noDue)
			continue
		}

		// The member may have this record. But the fetch ends before it if it is a last try to stop at, does not fit,
		// or must be the only record of its fetch.
		f.Suspects = f.Mode == share.StopAtSuspect && p.isLastTry(e)
		f.complete = f.Suspects || !p.fits(f, r)
		if f.complete {
			break
		}
		p.throttle(f, e)
		f.complete = p.needsOwnFetch(e) && f.taken > 0
		if f.complete {
			break
		}
		p.deliver(now, f, e, r, headers, kept)
	}

	if kept == 0 && i < len(offsets)/2 { // spares moving a long list
		return offsets[i:]
	}
	return slices.Delete(offsets, kept, i)
}

// acquireNew reads the page's records from p.firstUnread on, until the fetch is full or the group can track no more
// records (AtLimit). Each record takes one of these ways:
//   - It is skipped if the group does not admit it, as when no receiver wants it or it is a duplicate.
//   - It is skipped if it is a copy that a run of its job has covered (coalesce.go).
//   - It waits, in a backlog or as an entry, if an earlier record of its key is unfinished.
//   - It waits if an older version of its job is unfinished (versions.go).
//   - It is locked if this member wants it.
//   - It becomes a free entry if only another member wants it.
func (p *Partition) acquireNew(now int64, f *Fetch, page *share.Page) {
	known := len(p.entries) // the entries from this index on are new
	next := page.To
	hasSkipped := false
	records := page.Since(p.firstUnread)
	f.Got = slices.Grow(f.Got, max(min(len(records), f.Records), 0))
	for i := range records {
		r := &records[i]
		f.complete = p.AtLimit() || !p.fits(f, r)
		if f.complete {
			next = r.Offset
			break
		}
		headers := share.QueueHeadersOf(r, p.Topic)
		matchesMember := p.filterOf(f).Matches(headers.Subject, r.Headers)
		key, admitted := p.admit(now, r, headers, matchesMember)
		if !admitted {
			hasSkipped = true
			continue
		}
		if backlogged := p.addToBacklog(r, key); backlogged {
			continue
		}
		if headers.Coalesce && p.skipIfCovered(r, headers) {
			continue
		}
		e, firstOfKey := p.addEntry(entry{offset: r.Offset, key: key, name: nameOf(&headers)})
		if !firstOfKey {
			continue
		}
		if p.hasOlderVersion(e) && !p.expired(now, r, headers) { // an expired version takes no other's place
			p.waitForVersion(now, e)
			continue
		}
		// A record that is addressed to this group (OnlyForGroup), such as a resent dead letter, need not match the
		// group's filter. memberWants lets it pass, unless the members have filters of their own.
		if matchesMember || (headers.OnlyForGroup != nil && p.memberWants(f, r, headers)) {
			const leftFree = 0 // deliver needs the number only for a record that was read earlier
			p.deliver(now, f, e, r, headers, leftFree)
			continue
		}
		staysFree := p.leaveOrDrop(now, f, e, r, headers)
		if staysFree {
			e.phase = free
			p.freeOffsets = append(p.freeOffsets, e.offset)
		}
	}

	added := p.entries[known:]
	for i := range added {
		added[i].firstFetchSize = int32(len(added)) // for throttle
	}
	// Without a delivery, no acknowledgement will follow and save the progress. Blocked entries alone need no save.
	mustSave := len(added) == 0 || (hasSkipped && f.taken == 0)
	if mustSave && next > p.firstUnread {
		p.needsSave = true
	}
	p.firstUnread = next
	p.idsReadTo = next // admit has noted the message ids
}

// fits says whether the fetch takes one more record.
func (p *Partition) fits(f *Fetch, r *share.Record) bool {
	throttled := f.limit > 0 && f.taken >= f.limit
	if throttled || (f.Mode == share.Alone && f.taken > 0) {
		return false
	}
	withinBudget := p.hasCapacity(f) && (f.taken == 0 || len(r.Raw) <= f.Bytes)
	finishesBatch := func() bool { return !f.Strict && len(f.Got) > 0 && f.Got[len(f.Got)-1].Batch == r.Batch }
	return withinBudget || finishesBatch()
}

// throttle may set f.limit, for an entry that the fetch is about to take. A record that crashes its consumer also
// costs every other record of the same fetch a delivery. So a record that has used half of its deliveries comes in ever
// smaller fetches. With DeliveriesMax 10, and a first fetch of 100 records:
//
//	delivery               1 to 5   6    7    8    9   10
//	records in the fetch   any      50   25   12   6   1
func (p *Partition) throttle(f *Fetch, e *entry) {
	half := max(2, (p.settings.DeliveriesMax-1)/2+1) // rounds up, without an overflow at Unlimited
	if p.needsOwnFetch(e) {
		f.limit = 1
	} else if e.deliveries >= half && f.limit == 0 {
		f.limit = max(1, int(e.firstFetchSize)>>(e.deliveries-half+1))
	}
}

// needsOwnFetch reports whether an entry's next delivery is the last of more than two.
func (p *Partition) needsOwnFetch(e *entry) bool {
	return p.settings.DeliveriesMax > 2 && e.deliveries == p.settings.DeliveriesMax-1
}

// noteExpiryRules keeps what setFate needs to know of a record's headers.
func (e *entry) noteExpiryRules(headers share.QueueHeaders) {
	e.timedRequest = headers.Request && headers.TTL > 0
	e.expiresQuietly = headers.Quiet // the sender has asked that an expiry is not logged as a failure
}

// deliver locks a record and adds it to f.Got, or gives the record up if it has expired. leftFree is the number of
// lower entries that the fetch has left free.
func (p *Partition) deliver(now int64, f *Fetch, e *entry, r *share.Record, headers share.QueueHeaders, leftFree int) {
	e.noteExpiryRules(headers)
	if p.expired(now, r, headers) {
		p.setFate(e, share.Expired, noDue)
		return
	}

	// Not every delivery is saved. The saved state has a window instead: "up to N more records may be out", and after
	// a crash the next leader suspects those N. Free entries use the window up whether they were taken (entriesTaken)
	// or passed over (leftFree). prepareForCrash asks for a write if the window does not cover this record.
	f.Change = max(f.Change, p.prepareForCrash(f, e, leftFree))
	if e.phase == free {
		p.window.entriesTaken++
	}
	e.retry = e.phase == retryable
	p.retries.hadTurn = e.retry // with InTurn, the other kind of record comes next

	p.noteLostLock(now, e, p.claimantOf(f))
	if p.rotation != nil {
		p.startTurn(now, e)
	}
	e.phase = locked
	e.holder = f.Holder
	e.claimant = p.claimantOf(f)
	f.Reclaimable = e.claimant != 0
	e.since = now
	e.mode = f.Mode
	e.jobRule = p.suspects.jobQueue
	e.waitReported = false
	e.awaitsWorker = false
	e.graceFrom = 0
	p.provisional = share.Provisional{} // from now on, new settings do not apply to records that were read ahead
	f.Change = max(f.Change, p.extendLock(now, e))
	p.lockCount++
	f.Change = max(f.Change, p.changeForSkips())
	p.coalescing.noteDelivery(r)
	if headers.Coalesce {
		p.beginRun(e, r, headers)
	}
	if f.OnlyForwards {
		p.coalescing.voidRun(e.offset)
	}
	if headers.TTL > 0 || f.Mode == share.Relaying {
		f.Expiring = true
		f.ClockLag = max(f.ClockLag, p.ttlLag(r, headers))
	}

	f.taken++
	f.Records--
	f.Bytes -= len(r.Raw)

	d := Delivery{Record: r, Count: e.deliveries + 1}
	if f.Mode != share.Plain {
		d.Crashes = e.crashes
		d.Retry = e.retry
	}
	f.Got = append(f.Got, d)
}
