// Package beat has the periodic work of a process fall on the same instants. Most of what an idle cluster costs is waking a thread up, and tickers
// that were started at different times each do so for themselves.
package beat

import "time"

// Rest is the beat of a process that has nothing to do. Periods that divide it, or are multiples of it, share its instants.
const Rest = 100 * time.Millisecond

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
	return Next(period/8, period)
}

// Next is the time until the first multiple of period that is more than least away.
func Next(least, period time.Duration) time.Duration {
	return least + period - time.Duration(uint64(time.Now().Add(least).UnixNano())%uint64(period))
}

// Within shortens a wait that may end early, so that it ends on a beat of Rest. It takes off less than Rest, and less than half.
func Within(d time.Duration) time.Duration {
	if d < 2*Rest {
		return d
	}
	return Next(d-Rest, Rest)
}
