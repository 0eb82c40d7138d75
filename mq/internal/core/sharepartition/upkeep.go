package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Records expire, and retention removes them, even while no member fetches. The broker's sweeper (package queuehost)
// then advances the group:
//
//  1. State and ExpiresAt tell it which records are unfinished, and when they expire.
//  2. ReadAhead gives unread records their entries. An entry is the group's state of one unfinished record.
//  3. Expire gives up the entries that have expired.
//  4. FinishRemoved finishes the records that the log no longer has.

// State returns the group's progress. With Next 10 and one run from 4 to 6, the unfinished records are 4, 5, 6 and all
// from 10 on. A record is unfinished until its fate is saved: if the sweeper deleted it earlier, the next leader would
// report it as lost.
func (p *Partition) State() share.State {
	s := share.State{Next: p.firstUnread, Recall: p.recentIDs.oldest(p.idsReadTo)}
	for i := range p.entries {
		if e := &p.entries[i]; e.fate != share.Done || e.phase == saving {
			s.Add(share.Run{First: e.offset, Last: e.offset})
		}
	}
	return s
}

// SavedNext returns the Next that the Store has. The next leader would need all records from there on, even those that
// this one has skipped.
func (p *Partition) SavedNext() int64 { return p.savedFirstUnread }

// ReadAheadOffset returns the offset from which the caller is to read the log for ReadAhead. It returns false if the
// group has read all records below end, or can keep track of no more (AtLimit).
//
// That offset, idsReadTo, normally equals firstUnread. It is lower while a new leader rereads earlier records, to learn
// the message ids by which it detects duplicates (rereadsIDs).
func (p *Partition) ReadAheadOffset(end int64) (int64, bool) {
	return p.idsReadTo, p.rereadsIDs() || (p.firstUnread < end && !p.AtLimit())
}

// ReadAhead takes in a page, a range of records that the caller has read, up to the offset end. It delivers none.
func (p *Partition) ReadAhead(now int64, page *share.Page, end int64) {
	if p.rereadsIDs() {
		p.rebuildIDs(now, page)
		return
	}

	// A receiver may yet ask for other guarantees, such as order by key. Marking these records as provisional lets the
	// group judge them again then.
	p.beginProvisional(end)
	// The group also passes the offsets without a record that follow end. A transaction's marker would otherwise keep
	// its segment from expiring until a receiver runs.
	next := page.To
	records := page.Since(p.firstUnread)
	for i := range records {
		r := &records[i]
		if r.Offset >= end || p.AtLimit() {
			next = r.Offset
			break
		}
		p.readAheadRecord(now, r)
	}
	p.firstUnread = next
	p.idsReadTo = next
	p.needsSave = true
}

// readAheadRecord gives an unread record an entry, unless the group skips the record, or it joins a backlog: a range in
// which the records of a busy key wait without entries.
func (p *Partition) readAheadRecord(now int64, r *share.Record) {
	headers := share.QueueHeadersOf(r, p.Topic)
	const knownToMatch = false // no filter has been applied yet
	orderingKey, admitted := p.admit(now, r, headers, knownToMatch)
	if !admitted {
		return
	}

	e := entry{offset: r.Offset, key: orderingKey, name: nameOf(&headers), link: p.linkOf(r, headers), firstFetchSize: 1} // 1: part of no fetch
	e.noteExpiryRules(headers)
	backlogKey := orderingKey
	if p.expired(now, r, headers) && !p.settings.AwaitsLetterTopic() {
		e.deferredFate = share.Expired // enterPhase gives the record up
		backlogKey = 0                 // the record must not begin a backlog, where it would expire only at a fetch
	}
	if backlogged := p.addToBacklog(r, backlogKey); backlogged {
		return
	}
	if headers.Coalesce && p.skipIfCovered(r, headers) {
		return
	}

	added, firstOfKey := p.addEntry(e)
	if !firstOfKey {
		return // the entry stays blocked behind the earlier records of its key
	}
	if added.offset < p.window.suspectsEnd { // a leader that crashed may have delivered it
		p.suspectInWindow(added)
	}
	p.enterPhase(now, added) // normally makes it free for any member to lock
}

// Expire gives up records whose time to live is over. A record that is locked, also by an earlier leader, or that is
// behind its key is given up when it would next be free. That is not saved, so Expire returns when the first lock of
// an earlier leader ends, or 0.
func (p *Partition) Expire(now int64, offsets []int64) (lockEnd int64) {
	for _, offset := range offsets {
		switch e := p.findEntry(offset); {
		case e == nil:
		case e.reserved() || p.mayBeRunning(now, e):
			e.deferredFate = share.Expired
			due := p.dueOf(e)
			isLocked := e.phase == waiting && due > now
			if isLocked && (lockEnd == 0 || due < lockEnd) {
				lockEnd = due
			}
		default:
			p.setFateWhenFree(e, share.Expired)
		}
	}
	p.pruneFree()
	return lockEnd
}

// FinishRemoved finishes the records below the start of the log, and returns how many of those offsets were unfinished.
// It does not count a locked record, whose member may still handle it.
func (p *Partition) FinishRemoved(logStart int64) (lost int64) {
	// An unfinished record has an entry, or is in a backlog, or is unread.
	for i := range p.entries[:p.entryIndex(logStart)] {
		if e := &p.entries[i]; e.awaitsDelivery() {
			p.discard(e)
			e.cancelled = true // unlike a deferredFate this is saved, so the next Partition does not count it again
			p.saveEntry(e)
			lost++
		}
	}
	if lost > 0 {
		p.pruneFree()
	}
	lost += p.trimBacklogs(logStart)
	if p.firstUnread < logStart {
		lost += logStart - p.firstUnread
		p.firstUnread = logStart
		p.needsSave = true
	}
	p.idsReadTo = max(p.idsReadTo, logStart)
	p.stats.dropped += lost
	return lost
}

// finishMissing finishes an entry whose record the log no longer has, as after a compaction. That is reported as a loss
// if the record awaited a retry.
func (p *Partition) finishMissing(e *entry) {
	if e.deliveries > 0 || e.due != noDue {
		p.stats.dropped++
		e.fateToReport = share.Done
	}
	p.setFate(e, share.Done, noDue)
}

// awaitsDelivery reports whether an entry is neither locked nor about to be finished.
func (e *entry) awaitsDelivery() bool {
	finishing := e.fate != share.Open || e.deferredFate == share.Done || e.cancelled
	return e.phase != locked && !finishing
}

// discard finishes an entry that awaits delivery. If it must run apart and a member may still run it, its key must go
// on waiting. It is then cancelled instead, which is saved, unlike a deferredFate. The caller calls pruneFree.
func (p *Partition) discard(e *entry) {
	if e.reserved() && p.waitsOutLock(e) {
		e.cancelled = true
		p.saveEntry(e)
		return
	}
	p.setFateWhenFree(e, share.Done)
}

// setFateWhenFree changes an entry's fate from Open (still to be delivered) to Done or Expired. That must wait if, for
// example, a member holds the record, or it is behind another of its key. The entry then gets a deferredFate, which
// applies when it would next be free. The caller calls pruneFree afterwards.
func (p *Partition) setFateWhenFree(e *entry, fate share.Fate) {
	isDeliverable := e.phase == queued || e.phase == free || e.phase == retryable
	if isDeliverable || e.phase == waiting || e.phase == behindVersion {
		p.setFate(e, fate, noDue)
	} else {
		e.deferredFate = fate
	}
}

// pruneFree removes the entries that are no longer free or retryable from the lists from which fetches take records.
func (p *Partition) pruneFree() {
	prune := func(offsets []int64, listed phase) []int64 {
		return slices.DeleteFunc(offsets, func(offset int64) bool { return p.entryAt(offset).phase != listed })
	}
	p.freeOffsets = prune(p.freeOffsets, free)
	p.retries.round = prune(p.retries.round, retryable)
	p.retries.nextRound = prune(p.retries.nextRound, retryable)
}

// NoteQuiet notes that a record is meant to expire (HeaderQuiet), so that its expiry is not reported. That flag is not
// saved, so an entry that was loaded from the Store lacks it.
func (p *Partition) NoteQuiet(offset int64) {
	if e := p.findEntry(offset); e != nil {
		e.expiresQuietly = true
	}
}

// expired reports whether a record's time to live is over. Two allowances keep a record from expiring early: ExpiryLag
// while the brokers' clocks disagree, and ttlLag.
func (p *Partition) expired(now int64, r *share.Record, headers share.QueueHeaders) bool {
	return headers.TTL > 0 && now-p.ExpiryLag-p.ttlLag(r, headers) > headers.ExpiresAt(&r.Record)
}

// ttlLag returns how many milliseconds too early a record's append is dated, because the broker's clock was slow then.
func (p *Partition) ttlLag(r *share.Record, headers share.QueueHeaders) int64 {
	at := headers.AppendedAt(&r.Record)
	return p.Date.Correct(at) - at
}
