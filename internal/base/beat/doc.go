// Package beat aligns the periodic timers of a process, so that they fire at the same instants. An idle cluster's main
// cost is waking a thread, and tickers that were started at different times would each wake one.
package beat

import "time"

// IdlePeriod is the timer period of an idle process. Periods that divide it, or are multiples of it, share its
// instants.
const IdlePeriod = 100 * time.Millisecond

// Timer fires at the next multiple of its period on the wall clock.
type Timer struct {
	*time.Timer
	period time.Duration
	pace   *Pace
}

// New returns a running timer.
func New(period time.Duration) Timer { return (*Pace)(nil).New(period) }

// Again restarts a timer that has fired.
func (t Timer) Again() { t.pace.Reset(t.Timer, until(t.period)) }

// until returns the time to the next multiple of period. It skips one that is very near: if the wall clock lags, that
// is the instant for which the timer has just fired.
func until(period time.Duration) time.Duration {
	return Next(period/8, period)
}

// Next returns the time until the first multiple of period that is more than least away.
func Next(least, period time.Duration) time.Duration {
	return least + period - time.Duration(uint64(time.Now().Add(least).UnixNano())%uint64(period))
}

// Within shortens a wait that may end early, so that it ends on a multiple of IdlePeriod. It takes off less than
// IdlePeriod, and less than half.
func Within(d time.Duration) time.Duration {
	if d < 2*IdlePeriod {
		return d
	}
	return Next(d-IdlePeriod, IdlePeriod)
}
