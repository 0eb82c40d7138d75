// Package slowclock remembers when a clock may have been slow, so that what the clock has dated meanwhile does not seem
// old after its correction (R23). It is a pure state machine, and its times are in milliseconds.
//
// A clock is suspect while it lies behind a date that it has reached before, or while the vote of the clocks is tied.
// The clock may be right all the same, so the suspicion changes no clock. But a jump of a suspect clock, within a
// process or between two, counts as a correction and not as time that has passed.
//
//	tracker.go  follows one clock, and yields the Record to save
//	history.go  corrects stored dates
package slowclock
