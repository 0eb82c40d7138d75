package fsm

import "github.com/vivarium-go/vivarium/internal/base/slowclock"

// Calendar converts a machine's monotonic time to wall-clock dates. Sessions and timeouts use the monotonic time, which
// never jumps. Records store dates, because the monotonic time means nothing to another process. A machine embeds a
// Calendar. With the zero value, time and date are equal.
type Calendar struct {
	// DateLead is the date minus the time, and SafeLead the same for SafeDate, in milliseconds.
	DateLead, SafeLead int64
	// History tells which stored dates may come from a slow clock, as of the date ReadAt.
	History *slowclock.History
	ReadAt  int64
}

// SetCalendar implements Machine.
func (c *Calendar) SetCalendar(to Calendar) { *c = to }

// Date returns the date to store for a time.
func (c *Calendar) Date(now int64) int64 { return now + c.DateLead }

// SafeDate returns the date by which stored data expires. It lags while the clock is suspected of being wrong.
func (c *Calendar) SafeDate(now int64) int64 { return now + c.SafeLead }

// Corrected returns the date from which a stored date ages. It is later than the stored one if a slow clock wrote that.
func (c *Calendar) Corrected(stored int64) int64 { return c.History.Correct(stored, c.ReadAt) }
