package sharepartition

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// CancelKey cancels the records of a key in one step, so that none starts because an earlier one is cancelled:
//
//	record                 what happens
//	has an entry           it is cancelled as in cancel.go
//	is also blocked        it leaves its chain, and is finished at once
//	in the key's backlog   the whole backlog is dropped, unless it holds a record of another key
//	given up               nothing: the caller waits for its dead letter (CountDying)
//	unread                 nothing: the caller reads ahead, and calls again
//
// A Partition knows keys only by their hashes, which two keys may share. So the caller reads the log, and compares the
// keys' bytes.

// KeyRecords is what the caller of CancelKey has found in the log, among the Candidates below ReadTo.
type KeyRecords struct {
	hash uint64
	// Own has the offsets of the key's unfinished records, and others those of other keys with the same hash.
	Own, others intervals.Set
	ReadTo      int64
}

// NewKeyRecords returns the KeyRecords of a key, before any record is read.
func NewKeyRecords(key []byte) KeyRecords { return KeyRecords{hash: share.KeyHash(key)} }

// NoteOther takes the records with other keys, in ascending order.
func (k *KeyRecords) NoteOther(r *share.Record) {
	if keyOf(r) == k.hash {
		k.others = k.others.Append(r.Offset, r.Offset+1)
	}
}

// Bytes returns the memory that the offsets take.
func (k *KeyRecords) Bytes() int { return 16 * (len(k.Own) + len(k.others)) }

// Truncate forgets the records from an offset on.
func (k *KeyRecords) Truncate(end int64) {
	k.Own = k.Own.Without(intervals.From(end))
	k.others = k.others.Without(intervals.From(end))
	k.ReadTo = end
}

// KeyCancellation is the result of CancelKey.
type KeyCancellation struct {
	Cancelled int64
	Change    int64 // saves the cancellation
	// Held has the offsets of the cancelled records that a member may hold, also of those that were cancelled before.
	Held []int64
	// Dying has the offsets of the records whose dead letters are not written yet.
	Dying []int64
	// Refusal is about the first record that cannot be cancelled. Unread says that some are beyond FirstUnread.
	Refusal error
	Unread  bool
}

// HasBacklogBeyond reports whether the key's backlog has records that the caller has not read. CancelKey would then
// leave the backlog as it is.
func (p *Partition) HasBacklogBeyond(k *KeyRecords) bool {
	b := p.backlogs.byKey[k.hash]
	return b != nil && b.to > k.ReadTo
}

// CancelKey cancels the records of k.Own, except those at the spared offsets.
func (p *Partition) CancelKey(now int64, k *KeyRecords, spared []int64) (c KeyCancellation) {
	var targets []Target
	for i := range p.entries {
		e := &p.entries[i]
		if e.phase == gone || !k.Own.Contains(e.offset) || slices.Contains(spared, e.offset) {
			continue
		}
		switch {
		case e.fate.GivesUp():
			c.Dying = append(c.Dying, e.offset)
		case e.fate == share.Open && !e.cancelled:
			targets = append(targets, Target{Offset: e.offset, key: k.hash, taken: true})
		}
		if e.phase == locked || e.claimant != 0 || p.hasLostLock(e.offset) {
			c.Held = append(c.Held, e.offset)
		}
	}
	c.Cancelled, c.Change, _ = p.Cancel(now, targets) // it refuses no open entry

	dropped, refusal := p.dropBacklog(k)
	c.Cancelled += dropped
	c.Refusal = refusal
	p.unchainCancelled(now, k.hash)

	c.Unread = k.Own.Count(p.firstUnread, share.Never) > 0
	if c.Unread && c.Refusal == nil {
		c.Refusal = fmt.Errorf("a message with the key is not among the first %d unfinished messages; cancel it when its turn is nearer",
			p.settings.PendingLimit())
	}
	return c
}

// dropBacklog finishes the records in a key's backlog, and returns their number.
func (p *Partition) dropBacklog(k *KeyRecords) (dropped int64, refusal error) {
	s := &p.backlogs
	b := s.byKey[k.hash]
	if b == nil {
		return 0, nil
	}
	dropped = k.Own.Count(b.from, b.to)
	for _, offset := range s.duplicates {
		dropped -= oneIf(b.from <= offset && offset < b.to && k.Own.Contains(offset))
	}
	if isShared := k.others.Count(b.from, b.to) > 0; isShared || p.HasBacklogBeyond(k) {
		if dropped == 0 {
			return 0, nil
		}
		return 0, fmt.Errorf("%d messages wait in one backlog with those of another key that has the same hash; cancel them when their turn is nearer",
			dropped)
	}

	// The key's remaining entries lie before the dropped records. Run.HasBacklog on one of them would revive those.
	s.orderedFrom = p.firstUnread
	s.records = max(s.records-dropped, 0)
	b.from = b.to
	p.endBacklogs()
	return dropped, nil
}

// unchainCancelled finishes the cancelled entries that are blocked in a chain. Otherwise each would wait for the first
// entry, and then cost a save of its own. An entry that a backlog follows has to stay.
func (p *Partition) unchainCancelled(now int64, hash uint64) {
	var previous *entry // the last entry that stays in the chain
	for i := range p.entries {
		e := &p.entries[i]
		if e.key != hash || !e.isChained() || e.phase == gone {
			continue
		}
		if e.phase != blocked || !e.cancelled || p.mayBeRunning(now, e) || p.backlogAfter(e) != nil {
			previous = e
			continue
		}

		previous.nextOfKey = e.nextOfKey // the first entry of a chain is not blocked
		if e.nextOfKey == 0 {
			p.lastOfKey[hash] = previous.offset
			p.backlogs.orderedFrom = p.firstUnread // as in dropBacklog
		}
		if b := p.backlogs.byKey[hash]; b != nil {
			b.entries = max(b.entries-1, 0)
		}
		e.nextOfKey = 0
		e.key = 0
		e.link = share.UntilFinished
		p.setFate(e, share.Done, noDue)
	}
}

// CountDying returns how many of the records at some offsets still wait for their dead letters.
func (p *Partition) CountDying(offsets []int64) (n int64) {
	for _, offset := range offsets {
		e := p.findEntry(offset)
		n += oneIf(e != nil && e.fate.GivesUp())
	}
	return n
}
