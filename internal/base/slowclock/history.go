package slowclock

import "slices"

// A clock that is a day slow stamps a record on Tuesday with Monday's date. Once the clock is corrected, the record
// seems a day old, and would expire a day early. So a History keeps a Period which says that dates of that Monday may
// be a day behind. Code that computes an age first passes the stored date to Correct, and gets Tuesday.
//
// A Tracker watches the local clock and produces the History. It calls a clock "suspect" while that clock may be slow,
// for example because it shows an earlier date than it has shown before. A peer is another server of the cluster. A
// date is a reading of a wall clock, and now is always the local clock's. All times are in milliseconds.

// Period says that the dates in [From, To) may come from a clock that was slow by Lag. A correct clock may have shown
// the same dates at another time. Its records cannot be told apart, so they are shifted too, and expire late.
type Period struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
	Lag  int64 `json:"lag"`
	// Running is set while the slow clock has not been corrected. The period then keeps growing, and To is unused.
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
	suspect     bool  // the local clock may be slow
	since       int64 // the date since which a suspect clock has run without a jump
	peerSuspect bool  // a running peer's clock may be slow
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

// Lag returns the most that Correct adds to any date in [first, last]: the largest lag of the periods that apply to
// those dates, or 0 if none does. A date that the local clock has only just shown is never shifted.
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
		// If the local clock is trusted and it is still that Monday, a record with Monday's date may be brand new. So
		// under a trusted clock a period applies only once it lies in the past.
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
