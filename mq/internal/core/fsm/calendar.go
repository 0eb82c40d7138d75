package fsm

import "github.com/vivarium-go/vivarium/internal/base/slowclock"

// Calendar converts a machine's monotonic time to wall-clock dates. Sessions and timeouts use the monotonic time, which
// never jumps. Records store dates, because the monotonic time means nothing to another process. A machine embeds a
// Calendar. With the zero value, time and date are equal.
type Calendar struct {
	// DateLead is the date minus the time, and SafeLead the same for SafeDate, in milliseconds.
	DateLead, SafeLead int64
	// History knows the periods in which the wall clock was behind, for example after a boot without a battery. ReadAt
	// is the date at which the clock and History were read.
	History *slowclock.History
	ReadAt  int64
}

// SetCalendar implements Machine.
func (c *Calendar) SetCalendar(to Calendar) { *c = to }

// Date returns the date to store for a time.
func (c *Calendar) Date(now int64) int64 { return now + c.DateLead }

// SafeDate returns the date against which expiry is checked. It lags behind Date while the wall clock is suspected of
// being wrong, so that a jump forward deletes no data.
func (c *Calendar) SafeDate(now int64) int64 { return now + c.SafeLead }

// Corrected returns the date from which to count the age of stored data. If the clock was behind when the data was
// stored, the result is later than the stored date, so that the data does not expire early.
func (c *Calendar) Corrected(stored int64) int64 { return c.History.Correct(stored, c.ReadAt) }
