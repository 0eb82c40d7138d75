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

// This file finds a queue's unfinished messages by their id. No index has the ids, so find takes three steps:
//
//  1. It asks the queue's state for the candidates: the offsets that may be unfinished.
//  2. It reads those records from the log, without a lock, and keeps the ones with the id (search).
//  3. It asks the state again for the status of each match, and drops those that are finished (addMatch).
//
// A task is this work in one partition. t.q is the queue as the request names it, and t.part is the result:
//
//   - part.Cursor is the offset at which the client's next request goes on (as q.From), if time or space has run out.
//     After a complete search it is endOfList, which is negative.
//   - part.Unfinished is about the task, not about messages. It is true from the start, and only success clears it, so
//     a bare return reports a failure.

// match is a record with the id that a request looks for.
type match struct {
	target  share.Target
	message queueadmin.Message
}

// find lists a page of the unfinished messages with the request's id. All tasks share responseBytes.
func (t *task) find(ctx context.Context, rights backend.Rights, responseBytes *atomic.Int64) {
	t.part.Cursor = t.q.From[t.topic][t.Index]
	if t.part.Cursor < 0 || responseBytes.Load() >= attemptsBytesMax { // nothing is left, or the response is full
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

	// A running message without a lock time is reserved for the receiver that held it under an earlier leader. That
	// reservation begins to run out only when this broker loads the queue's partition. If no receiver is left to cause
	// that, the message would seem to run for ever. Joining as a guest, which takes no records, loads the partition.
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
		// From t.end on, records wait for an open transaction, and only an uncommitted read finds them.
		pg, code := readPage(t.log, t.epoch, from, pageBytes, t.committed && from < t.end)
		if pg == nil {
			t.part.Cursor = endOfList
			return matches, code == kerr.None
		}

		for i := range pg.Records {
			r := &pg.Records[i]
			if !r.HasID(string(t.q.ID)) || candidates.NextUnfinished(r.Offset) != r.Offset {
				continue
			}
			// A queue that was set up before its first receiver has only a placeholder for its filter. Its candidates
			// then include records that the caller's filter excludes.
			if t.q.hasPlaceholder && !t.takes(r) {
				continue
			}
			message := listedAttempt(t.part.Place, share.Attempt{Offset: r.Offset}, r)
			matches = append(matches, match{t.settings.TargetOf(t.q.name, t.topic, r), message})
			if responseBytes.Add(int64(len(r.Raw)+attemptBytes)) >= attemptsBytesMax {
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
	if status == share.StatusReady && t.awaitsTransaction(m.First) {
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
