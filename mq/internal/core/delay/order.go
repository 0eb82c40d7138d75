package delay

import (
	"cmp"
	"iter"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// Messages reach their topic in the order of their due times, and those of one due time in the order of their sending.
// A move must change neither:
//
//   - A copy's timestamp and wait add up to its original's due time (CopyTime, Levels.Remaining).
//   - Equal due times are ordered by Entry.First, since a copy may land behind a message that was sent later.
//   - Overdue messages that go back into the log together get one new due time. Their HeaderWasDue keeps them in order.
//   - A large round sends its messages in parts. It ends no part while a message that has to go first may follow
//     (MayBeOvertaken).

// HeaderWasDue holds the first due time of a message that has gone back into the log when it was overdue.
const HeaderWasDue = HeaderPrefix + "was"

// place orders the messages of one due time.
type place struct{ wasDue, first int64 }

func placeOf(r *batch.Record, due int64) place {
	p := place{wasDue: due}
	p.first, _ = FirstOf(r)
	if wasDue, ok := WasDue(r); ok {
		p.wasDue = wasDue
	}
	return p
}

// WasDue returns a message's HeaderWasDue, if it has one.
func WasDue(r *batch.Record) (due int64, ok bool) {
	text, ok := r.Headers.First(HeaderWasDue)
	if !ok {
		return 0, false
	}
	return parseNumber(text, share.Never), true
}

func sortForDelivery(out []Leaving) {
	slices.SortStableFunc(out, func(a, b Leaving) int {
		return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.place.wasDue, b.place.wasDue), cmp.Compare(a.place.first, b.place.first))
	})
}

// MayBeOvertaken reports whether the round has yet to read a due message that was sent before a due one in out.
func (s *Schedule) MayBeOvertaken(out []Leaving) bool {
	latest := int64(-1)
	for i := range out {
		if out[i].IsDue {
			latest = max(latest, out[i].place.first)
		}
	}
	return slices.ContainsFunc(s.spans[s.spanIndex:], func(t span) bool {
		return t.firstMoved < latest && s.Round.includes(t.first, t.due)
	})
}

// Shrink drops the message's content, which the caller then reads again by the offset. Outbox.Add still takes it.
func (l *Leaving) Shrink() {
	l.AddedBytes += len(l.Raw)
	l.Record = &share.Record{Offset: l.Offset}
	l.Topic = slices.Clone(l.Topic)
}

// backdatingMax bounds by how many milliseconds CopyTime goes back.
const backdatingMax = 10_000

// CopyTime returns the timestamp for the copies of some moved messages. That is now, unless one has fallen due while it
// was moving. No wait is negative, so its copy keeps the due time only with an earlier timestamp.
func CopyTime(now int64, messages iter.Seq[*share.Record]) int64 {
	at, newest := now, int64(0)
	for r := range messages {
		at = min(at, DueOf(&r.Record)-1) // see addressOf
		newest = max(newest, r.Timestamp)
	}
	at = max(at, newest) // Remaining would take an earlier time for a step of the clock
	if at > now || at < now-backdatingMax {
		return now
	}
	return at
}
