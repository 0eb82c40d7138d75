package fsm

// Calendar turns a machine's time into dates. That time never steps, so sessions and timeouts run on it, but it means
// nothing to another broker or process: records hold dates. A machine embeds a Calendar. With the zero value, the time
// is the date.
type Calendar struct {
	// DateLead is the date minus the time, and SafeLead the same for SafeDate, in milliseconds.
	DateLead, SafeLead int64
}

// SetCalendar implements Machine.
func (c *Calendar) SetCalendar(to Calendar) { *c = to }

// Date returns the date to store for a time.
func (c *Calendar) Date(now int64) int64 { return now + c.DateLead }

// SafeDate returns the date by which stored data expires. It lags while the clock is in doubt.
func (c *Calendar) SafeDate(now int64) int64 { return now + c.SafeLead }
