package delay

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// A step is a jump of the wall clock. A message is due at its timestamp plus its wait, so a step back would lengthen
// the wait. The due time of a record cannot be changed, because the saved Progress depends on it. So after a step back
// the leader "moves" all waiting messages: it appends them again, with new timestamps and their remaining waits.

// Levels remembers the clock's level at the time when messages were appended. The level is the sum of the clock's
// steps. The zero value is empty.
type Levels struct {
	known bool
	level int64 // at the last Observe
	// Each element covers the offsets from the previous element's end to its own. Those messages were appended before
	// the clock left the element's level.
	past []pastLevel
}

type pastLevel struct{ end, level int64 }

// Observe takes the clock's level, and reports whether the clock has stepped back. The messages below the offset end
// were appended before the last call. The levels of offsets below floor are dropped.
func (l *Levels) Observe(level, end, floor int64) (back bool) {
	l.past = slices.DeleteFunc(l.past, func(p pastLevel) bool { return p.end <= floor })
	if l.known && level != l.level {
		l.past = append(l.past, pastLevel{end, l.level})
		back = level < l.level
	}
	l.known, l.level = true, level
	return back
}

// RemainingWait returns how long a message still has to wait, at a date and level of the clock. The result never
// exceeds the message's original wait, unless the message has a HeaderAt, which follows the clock.
func (l *Levels) RemainingWait(r *batch.Record, now, level int64) int64 {
	due := DueOf(r)
	if hasAbsoluteTime(r) {
		return max(due-now, 0)
	}
	back := max(r.Timestamp-now, 0)
	if i := slices.IndexFunc(l.past, func(p pastLevel) bool { return r.Offset < p.end }); i >= 0 {
		back = max(back, l.past[i].level-level)
	}
	return max(due-back-now, 0)
}

func hasAbsoluteTime(r *batch.Record) bool {
	for k, _, rest, ok := r.Headers.Next(); ok; k, _, rest, ok = rest.Next() {
		if string(k) == HeaderAt {
			return true
		}
	}
	return false
}

// Redate makes the next round come at once, and move all messages.
func (s *Schedule) Redate() { s.mustRedate = len(s.spans) > 0 }

// CheckFutureDates calls Redate if a message that was indexed since the last call lies in the future, as after a
// restart with a corrected clock.
func (s *Schedule) CheckFutureDates(now int64) {
	if s.newestTimestamp > now+share.AheadMax {
		s.Redate()
	}
	s.newestTimestamp = 0
}

// MinWait returns how long the messages of a batch that goes back into the log have to wait at least.
func (p *PendingBatch) MinWait(now int64) int64 { return min(p.NotBefore-now, firstRefusedWait) }
