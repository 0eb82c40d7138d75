package slowclock

import "slices"

// Period says that the dates in [From, To) may come from a slow clock, this server's or a peer's, and then lie Lag
// behind the local clock as it is set now. The same dates from a correct clock are shifted too, and expire late.
type Period struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
	Lag  int64 `json:"lag"`
	// Running is set while the slow clock still writes dates. The period then keeps growing, and To is unused.
	Running bool `json:"running,omitempty"`
}

// end returns To, or for a running period what the slow clock shows now, plus a margin for unnoticed jumps. If the slow
// clock is the local one, Lag is still 0. If it is a peer's, which shows 09:00 when now is 12:00, Lag is 3 h.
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
	since       int64 // the date since which the local clock, if suspect, has run without a jump
	peerSuspect bool  // a running peer's clock may be slow
	correctedAt int64
}

// Suspect reports whether the local clock may be slow at present.
func (h *History) Suspect() bool { return h != nil && h.suspect }

// AnySuspect reports whether the local clock, or that of a running peer, may be slow at present.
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
		return 0 // the local clock has not jumped since it showed these dates, so their ages are right
	}

	lag := int64(0)
	for _, p := range h.periods {
		overlaps := p.From <= last && first < p.end(now)
		// A period that ends after now may contain the dates of brand-new records, which must not be shifted. For a
		// suspect clock the return above has dealt with those dates, so any period may apply. A trusted clock has no
		// h.since to tell them by, so there a period applies only once it lies in the past.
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
