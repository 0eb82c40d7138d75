// Package slowclock keeps data from expiring early after a slow wall clock is corrected (R23).
//
// Suppose that on Tuesday a broker's clock falls back by a day, and stamps a new record "Monday". A minute later the
// clock is corrected. The record now looks a day old, and a retention of twelve hours would delete it. So this package
// remembers which dates the clock showed while it was slow, and how slow it was: a [Period]. Code that needs the
// record's age first calls [History.Correct], which turns that "Monday" into "Tuesday".
//
// A process cannot know that its clock is slow. It calls the clock "suspect" in two cases:
//
//   - The clock shows an earlier date than it has shown before, in this run of the process or in an earlier one.
//   - The cluster's clocks are split evenly between two dates. Package clock lets the processes vote on the date, and a
//     majority overrules a wrong clock, but in a tie either half may be wrong.
//
// A suspect clock may be right, so the process goes on using it. The suspicion only decides what a jump forward means.
// Normally a jump counts as time that has passed, as when the machine has slept, and stored data ages by it. The jump
// of a suspect clock counts as a correction, and the data that was stamped during the suspicion does not age by it. If
// a process stops while its clock is suspect, its downtime counts as a correction too, because the next run cannot tell
// the two apart. A wrong suspicion thus makes data expire late, and not early.
//
// The package reads no clock and does no I/O: package clock passes its readings to a [Tracker]. A date is a wall
// clock's reading, and now is always the local clock's. Dates and times are in milliseconds.
//
//	tracker.go  decides when a clock is suspect, and yields the Record that the caller saves for the next run
//	history.go  corrects stored dates
package slowclock
