// Package pause measures the time for which the process has run. That leaves out its pauses: a breakpoint, SIGSTOP, or
// a frozen container. Parties that stood still together use it so that they do not time each other out (R29).
//
// A Clock has a timer that fires once a second, together with the other timers of an idle process. If that timer is
// overdue and nobody has read the Clock meanwhile, the process has stood still. Whichever goroutine reads the Clock
// first finds that out, so the order in which goroutines wake does not matter. In virtual time no timer is ever
// overdue.
//
//	clock.go    the detector
//	timeout.go  timers and contexts
package pause
