package queuehost

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A key may have millions of messages, and its later ones must not start while a client cancels the earlier ones. So a
// request that cancels by key names no offsets. The leader replaces step 1 of manage_cancel.go by a search of its own
// (manage_find.go), and marks all that it has found at once (sharepartition/cancel_key.go).
//
// The result says whether messages with the key still arrive (manage_arrivals.go). The client then asks for a hold
// (manage_hold.go).

// keyRangesMax bounds the ranges of offsets that such a search collects, which take 16 bytes each.
const keyRangesMax = 1 << 24

// longSearchTime is the duration from which a search is long. So the kept searches are few.
const longSearchTime = 20 * time.Millisecond

// cancelKey is cancel for the messages with t.q.Key. It saves the queue's state even if it finds none, since an earlier
// request may have cancelled them only in memory.
func (t *task) cancelKey(ctx context.Context, rights backend.Rights) {
	if t.highWatermark == 0 { // the log has never had a record
		t.part.Unfinished = false
		t.part.End = new(int64(0))
		return
	}
	id := keySearchID{partitionKey{t.q.name, t.Part}, t.epoch, t.q.Key, t.q.Call}
	found := t.s.keySearches.take(id)
	t.asGuest(ctx, rights, func(p *partition) { t.cancelKeyIn(ctx, p, found) })
	// Only a call that names itself gets a complete search. For another call, a reset may have outdated it.
	isNeeded := t.part.Unfinished || (found.isLong && t.q.Call != "")
	if isNeeded && t.refusal == nil {
		isKept := t.s.keySearches.keep(id, found)
		t.part.Continues = t.part.Continues && isKept // otherwise the client backs off, and gives up in the end
	}
	if t.part.Continues {
		t.part.Unfinished = false
	}
}

func (t *task) cancelKeyIn(ctx context.Context, p *partition, found *keySearch) {
	p.finishRemoved(t.start)
	if t.q.Hold {
		p.beginHold(t.q.Selector)
		if !t.renewEnds() { // the search must cover all that was handed out before the hold
			return
		}
	}
	t.searchAndCancelKey(ctx, p, found)
	if t.part.Unfinished {
		return
	}
	if !t.q.Hold {
		p.endHold(t.q.Selector)
	}

	t.part.End = new(found.ReadTo)
	t.noteArrivals(t.ledPartition, t.q.From)
}

// searchAndCancelKey cancels the key's records below t.end.
func (t *task) searchAndCancelKey(ctx context.Context, p *partition, search *keySearch) {
	found := &search.KeyRecords
	began, readBefore := time.Now(), found.ReadTo
	unstable, complete := t.searchKey(ctx, found)
	search.isComplete = complete
	search.isLong = search.isLong || !complete || time.Since(began) >= longSearchTime
	t.part.Continues = !complete && found.ReadTo > readBefore && t.q.Call != "" && t.refusal == nil
	if complete && unstable >= 0 {
		t.deadline = time.Now().Add(changeTime)
		t.awaitTransactions(ctx, []int64{unstable})
		t.deadline = time.Now().Add(changeTime)
		unstable, complete = t.searchKey(ctx, found)
	}
	if !complete {
		return
	}

	spared := slices.DeleteFunc(slices.Clone(t.q.Spared[t.topic][t.Index]), func(offset int64) bool { return !found.Own.Contains(offset) })
	c, complete := t.cancelFound(ctx, p, found, spared)
	t.part.Changed = c.Cancelled // a repeated request does not count them again
	if !complete {
		return
	}
	t.reportHolders(ctx, p, c.Held)
	t.part.Offsets = spared
	t.part.Counts.Dying = p.awaitLetters(ctx, c.Dying)

	if unstable >= 0 {
		t.refuseCancel(openTransactionError(unstable))
	} else if c.Refusal != nil {
		t.refuseCancel(c.Refusal)
	}
}

// searchKey extends found to t.end, and reports whether it got there by the deadline. unstable is the offset of the
// key's last record that waits for an open transaction, or -1.
func (t *task) searchKey(ctx context.Context, found *sharepartition.KeyRecords) (unstable int64, complete bool) {
	s := &search{task: t, found: found}
	t.part.Cursor = found.ReadTo
	readable := s.scan(ctx)
	for readable && t.part.Cursor >= t.end { // another request could not go on from here
		readable = s.scan(ctx)
	}
	complete = readable && t.part.Cursor == endOfList

	readTo := t.end
	if !complete {
		readTo = min(max(t.part.Cursor, found.ReadTo), t.end)
	}
	unstable = -1
	if last := len(found.Own) - 1; last >= 0 && t.awaitsTransaction(found.Own[last].End-1) {
		unstable = found.Own[last].End - 1
	}
	found.Truncate(readTo) // the later records may yet be aborted

	if len(found.Own) > keyRangesMax {
		t.refusal = queueadmin.Refusal(kerr.InvalidRecordState, "partition %d of %s has over %d messages with the key", t.Index, t.topic, keyRangesMax)
		return unstable, false
	}
	return unstable, complete
}

// cancelFound cancels the records that were found, and waits until that is saved. If the queue cannot keep track of all
// of them at once, each round makes room for the next. complete is false if the client is to ask again.
func (t *task) cancelFound(ctx context.Context, p *partition, found *sharepartition.KeyRecords, spared []int64) (c sharepartition.KeyCancellation, complete bool) {
	t.deadline = time.Now().Add(changeTime)
	for inTime := true; inTime; inTime = time.Now().Before(t.deadline) {
		p.lock()
		firstUnread := p.mu.core.FirstUnread()
		p.unlock()
		if !t.readAheadTo(p, lowestOffsets(found.Own, firstUnread, share.PendingMax)) {
			return c, false
		}

		p.lock()
		if p.mu.core.HasBacklogBeyond(found) { // a fetch has read records that were sent after the search
			p.unlock()
			if !t.renewEnds() {
				return c, false
			}
			if _, complete := t.searchKey(ctx, found); !complete {
				return c, false
			}
			continue
		}

		before := c.Cancelled
		c = p.mu.core.CancelKey(p.nowLocked(), found, spared)
		p.unlock()
		madeRoom := c.Cancelled > 0
		c.Cancelled += before
		if !p.awaitSaved(ctx, c.Change) {
			return c, false
		}
		if !c.Unread || !madeRoom {
			return c, true
		}
	}
	return c, false
}

// renewEnds moves t.end and t.highWatermark to the log's present offsets, and reports whether it could.
func (t *task) renewEnds() bool {
	end := readableEnd(t.log, t.epoch, t.committed)
	high := readableEnd(t.log, t.epoch, readUncommitted)
	if end.Code != kerr.None || high.Code != kerr.None {
		return false
	}
	t.end = end.Offset
	t.highWatermark = high.Offset
	return true
}

// lowestOffsets returns the first n offsets of a set, from an offset on.
func lowestOffsets(set intervals.Set, from int64, n int) (offsets []int64) {
	for _, interval := range set {
		for offset := max(interval.From, from); offset < interval.End; offset++ {
			if len(offsets) == n {
				return offsets
			}
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// awaitLetters gives the dead letters of some records a moment to be written, and returns how many are still missing.
func (p *partition) awaitLetters(ctx context.Context, offsets []int64) (dying int64) {
	dying = int64(len(offsets))
	ctx, stop := context.WithTimeout(ctx, changeTime)
	defer stop()
	p.await(ctx, func(core *sharepartition.Partition) bool {
		dying = core.CountDying(offsets)
		return dying == 0
	})
	return dying
}
