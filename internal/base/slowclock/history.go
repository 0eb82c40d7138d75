package slowclock

import "slices"

// A record that a slow clock has dated seems older than it is once the clock is corrected, and would expire early. A
// History lists the ranges of dates that a slow clock may have written, and shifts such dates forward by that clock's
// lag. A clock is "suspect" while it may be slow; the Tracker decides that. All times are in milliseconds.

// Period says that the dates in [From, To) may come from a clock that was slow by Lag. A correct clock may have shown
// the same dates at another time. Its records cannot be told apart, so they are shifted too, and expire late.
type Period struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
	Lag  int64 `json:"lag"`
	// Running is set while the slow clock goes on. To is not known yet.
	Running bool `json:"running,omitempty"`
}

// end returns To. For a running period it returns the date that the slow clock shows at the date now, plus a margin for
// jumps of that clock that are too small to be noticed.
func (p Period) end(now int64) int64 {
	if p.Running {
		return now - p.Lag + margin
	}
	return p.To
}

// History is what is known of slow clocks at one moment. It is immutable. A nil History knows of none.
type History struct {
	periods     []Period
	suspect     bool
	since       int64 // the date since which a suspect clock has run without a jump
	peerSuspect bool
	correctedAt int64
}

// Suspect reports whether the clock may be slow at present.
func (h *History) Suspect() bool { return h != nil && h.suspect }

// AnySuspect reports whether the clock, or that of a running peer, may be slow at present.
func (h *History) AnySuspect() bool { return h != nil && (h.suspect || h.peerSuspect) }

// CorrectedAt returns the date at which the last suspicion ended, here or at a peer, or 0.
func (h *History) CorrectedAt() int64 {
	if h == nil {
		return 0
	}
	return h.correctedAt
}

// Covers reports whether a stored date may come from a slow clock. now is the present date.
func (h *History) Covers(date, now int64) bool {
	return h != nil && slices.ContainsFunc(h.periods, func(p Period) bool { return p.From <= date && date < p.end(now) })
}

// Correct returns a stored date as the present clock would have written it. The result is never earlier than the date.
func (h *History) Correct(date, now int64) int64 { return date + h.Lag(date, date, now) }

// Lag returns the most that Correct adds to any date in [first, last]. It is 0 for a date that was just read.
func (h *History) Lag(first, last, now int64) int64 {
	if h == nil {
		return 0
	}
	if h.suspect && h.since <= first && last <= now+margin {
		return 0 // the clock has not jumped since it wrote these dates, so their ages are right
	}

	lag := int64(0)
	for _, p := range h.periods {
		overlaps := p.From <= last && first < p.end(now)
		// A clock that is not suspect, and has not passed the period yet, may be writing these dates itself.
		applies := h.suspect || p.end(now) <= now
		if overlaps && applies {
			lag = max(lag, p.Lag)
		}
	}
	return lag
}

// resetAge is ten years, which is longer than any service stays switched off.
const resetAge = 10 * 365 * 24 * 3_600_000

// LooksReset reports whether a stored date is so old that its clock must have been reset, as to 1970. It serves the
// brokers' clients, which have no History.
func LooksReset(stored, now int64) bool { return stored < now-resetAge }
