package delay

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// This file keeps delays right when the wall clock jumps, which is called a step. A message is due at its timestamp
// plus its wait. Take one that is sent at 12:00 with a wait of 30 minutes:
//
//  1. At 12:10 the clock is set back to 11:10. The message would now wait for 80 more minutes instead of 20. Its record
//     cannot be changed, so the leader "moves" it: it appends a copy with the timestamp 11:10 and a wait of 20 minutes.
//  2. The step may be a mistake, which leaves the clock "slow": behind the true time. So the copy keeps the original
//     due date, 12:30, in a HeaderDue. That is its deadline.
//  3. At 11:15 the clock is corrected to 12:15. The copy, due at 11:30, seems overdue. So the leader moves it again
//     before it delivers anything. It then waits for its remaining 15 minutes, or until its deadline if that is sooner.
//
// Observe detects case 1, and CheckDates case 3. Redate then starts the moves, and Remaining computes each copy's wait.
//
// Dates and waits are in milliseconds. A share.Date is the present date (Now) with a History, which knows the ranges of
// dates that slow clocks have shown, and by how much each was wrong.

// Levels remembers the clock's level at the time when messages were appended. The level is the sum of the clock's
// steps: in the example 0, then minus one hour, then 0 again. So the level at an append minus the present level is how
// far the clock has gone back since. The zero value is empty.
type Levels struct {
	known bool
	level int64 // at the last Observe
	// Each element covers the offsets from the previous element's end to its own. Those messages were appended before
	// the clock left the element's level.
	past []pastLevel
}

type pastLevel struct{ end, level int64 }

// Observe records the clock's present level, and reports whether the clock has stepped back since the last call. The
// messages below the offset end were appended at the previous level. No message waits below the offset floor, so the
// levels there are forgotten.
func (l *Levels) Observe(level, end, floor int64) (back bool) {
	l.past = slices.DeleteFunc(l.past, func(p pastLevel) bool { return p.end <= floor })
	if l.known && level != l.level {
		l.past = append(l.past, pastLevel{end, l.level})
		back = level < l.level
	}
	l.known = true
	l.level = level
	return back
}

// Remaining returns how long a message still has to wait, at a date and level of the clock. deadline is the HeaderDue
// for the moved message, or share.Never if it needs none. The wait never exceeds the original one, unless the sender
// has named an absolute time (HeaderAt). addressOf adds a millisecond to each wait, so Remaining takes one off.
func (l *Levels) Remaining(r *batch.Record, date share.Date, level int64) (wait, deadline int64) {
	due := DueOf(r)
	if hasAbsoluteTime(r) {
		return max(due-date.Now-1, 0), share.Never
	}

	deadline = deadlineOf(r, due, date)
	wholeWait := due - r.Timestamp
	waitEnd := l.appendedAt(r, date, level) + wholeWait // by the present clock
	wait = max(min(waitEnd, deadline)-date.Now-1, 0)

	// If the new due time is the deadline itself, and the clock is not suspected of being slow, no header is needed.
	endsAtDeadline := deadline <= waitEnd && !date.History.Suspect()
	if wait == 0 || endsAtDeadline {
		return wait, share.Never
	}
	return wait, deadline
}

// deadlineOf returns a message's original due date, or share.Never if it was first sent under a slow clock.
func deadlineOf(r *batch.Record, due int64, date share.Date) int64 {
	if kept := KeptDeadline(r); kept != share.Never { // the message was moved before
		return kept
	}
	if datedBySlowClock := date.History.Covers(r.Timestamp, date.Now); datedBySlowClock {
		return share.Never
	}
	return due
}

// appendedAt returns the latest date by the present clock at which a message may have been appended.
func (l *Levels) appendedAt(r *batch.Record, date share.Date, level int64) int64 {
	if corrected := date.Correct(r.Timestamp); corrected != r.Timestamp { // a known slow clock has dated the message
		return min(corrected, date.Now)
	}
	if clockSkippedWait(r, DueOf(r), date.Now) {
		return date.Now // the size of the step is unknown, so the wait begins anew
	}

	// back is how far the clock has stepped back since the append. A timestamp in the future shows a step, and so does
	// a higher level at the time of the append.
	back := max(r.Timestamp-date.Now, 0)
	if i := slices.IndexFunc(l.past, func(p pastLevel) bool { return r.Offset < p.end }); i >= 0 {
		back = max(back, l.past[i].level-level)
	}
	return r.Timestamp - back
}

// overdueMax is by how many milliseconds a message may be overdue before a step of the clock is the likely cause.
const overdueMax = 10 * 60_000

// clockSkippedWait reports whether a message is long overdue by its timestamp, but not due by its HeaderDue. That
// happens when a slow clock was corrected without a trace in its saved history. The message must then go on waiting.
func clockSkippedWait(r *batch.Record, due, now int64) bool {
	if now-due <= overdueMax {
		return false
	}
	deadline := KeptDeadline(r)
	return now < deadline && deadline != share.Never
}

// KeptDeadline returns a message's HeaderDue, or share.Never.
func KeptDeadline(r *batch.Record) int64 {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) != HeaderDue {
			continue
		}
		if deadline := parseNumber(v, share.Never); deadline >= 0 {
			return deadline
		}
	}
	return share.Never
}

func hasAbsoluteTime(r *batch.Record) bool {
	_, found := r.Headers.First(HeaderAt)
	return found
}

// Redate makes the next round, the Schedule's pass over the waiting messages, come at once and move all of them.
func (s *Schedule) Redate() { s.mustRedate = len(s.spans) > 0 } // without spans, no message waits

// CheckDates calls Redate if a waiting message may be dated in the future, or by a slow clock that has been corrected.
// The caller passes the same date to BeginRound.
func (s *Schedule) CheckDates(date share.Date) {
	t := s.timestamps
	if !t.known {
		return
	}
	// AheadMax tolerates small differences between clocks. Lag is the largest correction of any date in the range.
	if t.newest > date.Now+share.AheadMax || date.History.Lag(t.oldest, t.newest, date.Now) > 0 {
		s.Redate()
		s.timestamps = timestampRange{} // the moved copies will add their own
	}
}

// timestampRange bounds the timestamps of some messages. The zero value is empty.
type timestampRange struct {
	known          bool
	oldest, newest int64
}

func (t *timestampRange) add(timestamp int64) {
	if !t.known {
		*t = timestampRange{known: true, oldest: timestamp, newest: timestamp}
	}
	t.oldest = min(t.oldest, timestamp)
	t.newest = max(t.newest, timestamp)
}

// MinWait returns the least wait for the messages of a batch that goes back into the log, as after its target has
// refused it. They wait until NotBefore. After a step back that date may be far off, so the wait is capped at the
// longest that a refusal causes.
func (p *PendingBatch) MinWait(now int64) int64 { return min(p.NotBefore-now, firstRefusedWait) }
