// Package clock is a broker's or a server's source of time (R23). It keeps a wrong wall clock from destroying data: a
// broker that believed a clock which had jumped a year ahead would find all its records past their retention.
//
// # The vote
//
// Processes report their wall clocks to one another. Each process has one vote, however many brokers it holds. A
// process whose clock is over two seconds from the median is outvoted, and takes the median as the date. If three
// clocks show 12:00, 12:00 and 15:00, all three processes go by 12:00. Two clocks alone have no majority, so each
// process keeps its own date.
//
// A Clock advances each peer's last report by monotonic time. So if its own wall clock jumps, the very next Read
// outvotes it, without waiting for new reports.
//
// # The four times
//
// One Read gives four times, in milliseconds:
//
//	Steady  monotonic time, which never jumps  for sessions, locks and timeouts
//	Now     the date, as the vote has decided  for timestamps and delays
//	Expiry  Now, or an earlier date            for ending times to live
//	Safe    Expiry, or an earlier date         for deleting old data
//
// The three dates are normally equal. Expiry and deletion cannot be undone, so they wait while Now is in doubt:
//
//   - Expiry and Safe stay behind while peers that have not reported could still outvote Now, as just after a start.
//   - If Now jumps forward by over a minute and no peer confirms that, Safe ignores the jump for ten minutes. An
//     operator has that long to correct the clock.
//
// While the process is suspended, the dates go on. A timeout between two parts of one process should not count that
// time, so ReadPaused also tells how much of Steady to subtract.
//
// # Slow clocks
//
// Callers pass a stored date through Reading.Correct before they compute an age. Package slowclock says why, and when a
// clock is suspect.
//
// # Files
//
//	clock.go      readings
//	votes.go      the vote, as a pure state machine
//	suspicion.go  whether the clock is suspect
//	machine.go    the wall clock itself, which tests can set
package clock
