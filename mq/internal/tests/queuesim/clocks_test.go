package queuesim

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// delayMax bounds how long a message has waited before it reaches the queue's log.
const delayMax = 1500

// drawTimestamp returns a new record's timestamp, which may be from a wrong clock, and when it was sent.
func (q *queue) drawTimestamp(headers []string) (timestamp, sent int64, _ []string) {
	now := q.now()
	switch q.rng.IntN(4) {
	case 0:
		q.engine.Mark("skewed")
		return now + (1-2*q.rng.Int64N(2))*(1000+q.rng.Int64N(60_000)), now, headers
	case 1:
		waited := 1 + q.rng.Int64N(delayMax)
		return now, now - waited, append(headers, share.HeaderDelayed, fmt.Sprint(waited))
	default:
		return now, now, headers
	}
}

// stampLast does to the last record what a leader does when it appends it.
func (q *queue) stampLast() {
	last := &q.log[len(q.log)-1]
	b, err := share.Stamp(q.now(), &batch.Header{BaseTimestamp: last.Timestamp, Count: 1}, last.Raw)
	q.assert(err == nil, "a record cannot be stamped")
	if b != nil {
		h, whole, _, _ := batch.Cut(b.Build(batch.Spec{BaseOffset: last.Offset}))
		r := batch.NewReader(h, batch.Section(whole))
		r.Next()
		last.Record, last.Raw = r.Record(), batch.Section(whole)
	}
}

// noteID reports whether a copy of an id is a duplicate, and notes it.
func (q *queue) noteID(id string, sent int64) bool {
	duplicate := slices.ContainsFunc(q.sent[id], func(other int64) bool { return max(sent-other, other-sent) < q.settings.DuplicateWindow })
	if duplicate {
		q.engine.Mark("duplicate")
	} else {
		q.sent[id] = append(q.sent[id], sent)
	}
	return duplicate
}

// sweep does what the leader's sweeper does, and checks what that would delete.
func (q *queue) sweep() {
	q.store.machine.EachNeed(func(string, share.Part) bool { return true }, func(_ string, _ share.Part, floor int64) {
		for offset, f := range q.facts[:floor] {
			q.assert(f.finished || !f.wanted, "%d would be deleted, and is not finished", offset)
		}
	})
	p := q.leaders[0].partition
	if p == nil {
		return
	}
	p.ForgetIDs(int64(len(q.log)), q.sendTimes()[0].From)
	var due []int64
	state := p.State()
	q.assert(q.settings.EntriesMax == 0 || state.Pending() <= int64(q.settings.EntriesMax), "the leader has %d entries", state.Pending())
	for offset := state.Start(); offset < int64(len(q.log)); offset = state.NextUnfinished(offset + 1) {
		if q.now() > q.leaderSettings.ExpiresAt(group, p.Topic, &q.log[offset]) {
			due = append(due, offset)
		}
	}
	if len(due) == 0 || sim.Chance(q.rng, 0.5) { // fetches must find expired records too
		return
	}
	end := due[len(due)-1] + 1
	for from, ok := p.ReadAheadOffset(end); ok; from, ok = p.ReadAheadOffset(end) {
		p.ReadAhead(q.now(), q.log.page(q.rng, from), end)
	}
	p.Expire(q.now(), due)
	q.engine.Mark("swept")
}
