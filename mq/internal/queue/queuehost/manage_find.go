package queuehost

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file finds a queue's unfinished messages by their id. No index has the ids, so find takes four steps:
//
//  1. It asks the queue's state for the candidates: the offsets that may be unfinished.
//  2. It reads those records from the log, without a lock, and keeps the ones with the id (search).
//  3. It asks the state again for the status of each match, and drops those that are finished (addMatch).
//  4. If a match is still reserved for a receiver of an earlier leader, it starts that reservation's timeout.
//
// A task is this work in one partition, whose log begins at t.start. t.q is the queue as the request names it, and
// t.part is the result. If time or space runs out, the client sends t.part.Cursor back in t.q.From to continue.

// match is a record with the id that a request looks for.
type match struct {
	target  share.Target
	message queueadmin.Message
}

// find lists a page of the unfinished messages with the request's id. All tasks add to responseBytes, the
// response's size, up to attemptsBytesMax. t.part.Unfinished means that the task has failed, and starts as true.
func (t *task) find(ctx context.Context, rights backend.Rights, responseBytes *atomic.Int64) {
	t.part.Cursor = t.q.From[t.topic][t.Index]
	if t.part.Cursor < 0 || responseBytes.Load() >= attemptsBytesMax { // endOfList, or the response is full
		t.part.Unfinished = false
		return
	}

	var candidates share.State
	if !t.readState(ctx, func(core *share.Partition, _ int64) { candidates = core.Candidates() }) {
		return
	}
	matches, readable := t.search(&candidates, responseBytes)
	if !readable {
		return
	}
	if len(matches) == 0 {
		t.part.Unfinished = false
		return
	}

	t.readState(ctx, func(core *share.Partition, now int64) {
		for _, m := range matches {
			status, attempt := core.StatusOf(now, m.target)
			t.addMatch(m.message, status, attempt)
		}
		t.part.Unfinished = false
	})

	// Step 4. Due is when a running message was locked, or 0 if it is only reserved. A reservation begins to run out
	// when this broker loads the queue's partition. No receiver may be left to cause that, so the task does, by joining
	// as a guest, which takes no records.
	unlocked := func(m queueadmin.Message) bool { return m.Status == share.StatusRunning && m.Due == 0 }
	if slices.ContainsFunc(t.part.Messages, unlocked) {
		t.asGuest(ctx, rights, func(*partition) {})
	}
}

// search reads candidates from the cursor on, and moves the cursor. It stops at the high watermark, when the response
// is full, or at the deadline, but reads at least once. readable is false if the log has returned an error.
func (t *task) search(candidates *share.State, responseBytes *atomic.Int64) (matches []match, readable bool) {
	for more := true; more; more = time.Now().Before(t.deadline) {
		from := candidates.NextUnfinished(max(t.part.Cursor, t.start))
		if from >= t.highWatermark {
			t.part.Cursor = endOfList
			break
		}
		// If the queue is read_committed, t.end is the last stable offset. Only an uncommitted read gets beyond it.
		pg, code := readPage(t.log, t.epoch, from, pageBytes, t.committed && from < t.end)
		if pg == nil { // the end of the log, or an error
			t.part.Cursor = endOfList
			return matches, code == kerr.None
		}

		for i := range pg.Records {
			r := &pg.Records[i]
			if !r.HasID(string(t.q.ID)) || candidates.NextUnfinished(r.Offset) != r.Offset { // another id, or no candidate
				continue
			}
			// A queue that was set up before its first receiver has only a placeholder for its filter. Its candidates
			// then include records that the caller's filter excludes.
			if t.q.hasPlaceholder && !t.takes(r) {
				continue
			}
			message := listedAttempt(t.part.Place, share.Attempt{Offset: r.Offset}, r) // addMatch fills in the status
			matches = append(matches, match{t.settings.TargetOf(t.q.name, t.topic, r), message})
			if responseBytes.Add(int64(len(r.Raw)+attemptBytes)) >= attemptsBytesMax { // attemptBytes: a message's overhead
				t.part.Cursor = r.Offset + 1
				return matches, true
			}
		}
		t.part.Cursor = pg.To
	}
	return matches, true
}

func (t *task) addMatch(m queueadmin.Message, status share.Status, attempt share.Attempt) {
	if status == share.StatusFinished {
		return
	}
	if status == share.StatusReady && t.awaitsTransaction(m.First) { // First is the record's offset
		status = share.StatusBlocked
	}

	m.Status = status
	m.Due = attempt.At
	m.Deliveries = attempt.Deliveries
	m.LastError = attempt.LastError
	t.part.Messages = append(t.part.Messages, m)
}

// awaitsTransaction reports whether an offset is in an open transaction, or behind one.
func (l *ledPartition) awaitsTransaction(offset int64) bool {
	return l.end <= offset && offset < l.highWatermark
}
