package queuehost

import (
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// This file lists the running or retrying messages of a queue in one partition, and retries them on request. An attempt
// is the current or next delivery of a message. Lists come in pages: the cursor is the next offset.
//
// A task does one request's work in one partition. task.q has the request's cursors (From) and chosen offsets, and
// task.part is the result. The result starts as Unfinished, which asks the client to repeat the request.

// endOfList is the cursor after the last page.
const endOfList = -1

// The bounds of a response that lists running or retrying messages.
const (
	// attemptsMax is for each partition.
	attemptsMax = 500
	// attemptsBytesMax is for all partitions together. Each task that runs may exceed it by one message.
	attemptsBytesMax = 512 << 10
	// attemptBytes is about what a message takes besides its record.
	attemptBytes = 400
)

// listAttempts lists a page of the running or the retrying messages. All tasks share responseBytes.
func (t *task) listAttempts(ctx context.Context, op queueadmin.Op, responseBytes *atomic.Int64) {
	t.part.Cursor = t.q.From[t.topic][t.Index]
	if t.part.Cursor < 0 || responseBytes.Load() >= attemptsBytesMax { // the list has ended, or the response is full
		t.part.Unfinished = false
		return
	}

	var attempts []sharepartition.Attempt
	known := t.readState(ctx, func(core *sharepartition.Partition, now int64) {
		switch {
		case op == queueadmin.ListRunning:
			attempts = core.Running(t.part.Cursor, attemptsMax)
		case t.q.Soonest > 0:
			attempts = soonestRetries(t.q.Soonest, t.part.Cursor, core.Retrying(now, 0, math.MaxInt))
		default:
			attempts = core.Retrying(now, t.part.Cursor, attemptsMax)
		}
	})
	if known {
		readable := t.readAttempts(attempts, responseBytes)
		t.part.Unfinished = !readable
	}
}

// readAttempts adds as many messages to the result as fit, and moves its cursor. It reports whether the log was
// readable.
func (t *task) readAttempts(attempts []sharepartition.Attempt, responseBytes *atomic.Int64) bool {
	offsets := make([]int64, len(attempts))
	for i, a := range attempts {
		offsets[i] = a.Offset
	}

	var pg *page
	for _, a := range attempts {
		if !pg.includes(a.Offset) {
			pg, _ = readPageOf(t.log, t.epoch, a.Offset, smallPageBytes, readUncommitted, offsets)
		}
		if pg == nil {
			return false
		}
		if r := pg.At(a.Offset); r != nil { // retention or compaction may have removed it
			t.part.Messages = append(t.part.Messages, listedAttempt(t.part.Place, a, r))
			responseBytes.Add(int64(len(r.Raw) + attemptBytes))
		}

		t.part.Cursor = a.Offset + 1
		if responseBytes.Load() >= attemptsBytesMax || time.Now().After(t.deadline) {
			return true
		}
	}

	if len(attempts) < attemptsMax {
		t.part.Cursor = endOfList
	}
	return true
}

func listedAttempt(place queueadmin.Place, a sharepartition.Attempt, r *share.Record) queueadmin.Message {
	m := queueadmin.Message{
		Place: place, First: a.Offset, Due: a.At, Key: slices.Clone(r.Key), Value: slices.Clone(r.Value),
		Timestamp: r.Timestamp, Deliveries: a.Deliveries, LastError: a.LastError,
	}
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		m.Headers = append(m.Headers, queueadmin.Header{Key: queueadmin.Name(k), Value: slices.Clone(v)})
	}
	return m
}

// retryNow ends the waits of the chosen messages. It starts the queue's partition only if some message waits there.
func (t *task) retryNow(ctx context.Context, rights backend.Rights) {
	if t.q.From[t.topic][t.Index] < 0 { // the client asks to skip this partition
		t.part.Unfinished = false
		return
	}

	waits := false
	if !t.readState(ctx, func(core *sharepartition.Partition, now int64) { waits = len(core.Retrying(now, 0, 1)) > 0 }) {
		return
	}
	if !waits {
		t.part.Unfinished = false
		return
	}

	named := slices.Sorted(slices.Values(t.q.Chosen[t.topic][t.Index]))
	chosen := func(offset int64) bool {
		_, found := slices.BinarySearch(named, offset)
		return found || len(t.q.Chosen) == 0 // a request that names no offsets means all
	}
	t.asGuest(ctx, rights, func(p *partition) { // joins as a member that takes no records
		p.finishRemoved(t.start) // a deleted record cannot be retried
		p.lock()
		retried, change := p.mu.core.RetryNow(p.nowLocked(), chosen)
		p.unlock()

		t.part.Changed = retried
		t.part.Unfinished = !p.awaitSaved(ctx, change)
	})
}
