// Package beat has the periodic work of a process fall on the same instants. Most of what an idle cluster costs is waking a thread up, and tickers
// that were started at different times each do so for themselves.
package beat

import "time"

// Timer fires at the next multiple of its period on the wall clock.
type Timer struct {
	*time.Timer
	period time.Duration
}

// New returns a running timer.
func New(period time.Duration) Timer { return Timer{time.NewTimer(until(period)), period} }

// Again starts a timer that has fired.
func (t Timer) Again() { t.Reset(until(t.period)) }

// until passes over an instant that is very near: if the wall clock lags, it is the one that the timer has just fired for.
func until(period time.Duration) time.Duration {
	near := period / 8
	return near + period - time.Duration(uint64(time.Now().Add(near).UnixNano())%uint64(period))
}
