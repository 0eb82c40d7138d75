// Package clock is a broker's or a server's source of time (R23). One Read gives four times, in milliseconds:
//
//	Steady  never steps. Sessions, locks and timeouts run on it, within one process less the pauses (ReadPaused).
//	Now     is the date. Stamps and delays go by it, so they count time asleep.
//	Expiry  is the date by which times to live end. It is Now, unless peers that are absent could outvote Now.
//	Safe    is the date up to which old data may be deleted. It is Expiry, unless Now has just stepped forward.
//
// Now is the machine's wall clock, unless the reports of other processes outvote it: then it is their median. A Clock
// keeps each report as a distance from Steady, so a step of its own machine is outvoted at the first Read after it.
// Each process has one vote, however many brokers it holds. Of two clocks that disagree, each keeps its own time.
//
// When Now steps forward by more than a minute and no other process confirms it, Safe goes on from before the step
// for ten minutes, so that a correction can come first.
//
// What a slow clock has dated seems old after the correction. So the age of a stored date counts from Reading.Correct.
//
//	clock.go      readings
//	votes.go      the decisions, as a pure state machine
//	suspicion.go  whether the clock may be slow; see package slowclock
//	machine.go    the wall clock itself, which tests can set
package clock
