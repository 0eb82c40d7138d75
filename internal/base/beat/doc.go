// Package beat aligns the periodic timers of a process, so that they fire at the same instants. An idle cluster's main
// cost is waking a thread, and tickers that were started at different times would each wake one.
package beat

import "time"

// IdlePeriod is the timer period of an idle process. Periods that divide it, or are multiples of it, share its
// instants.
const IdlePeriod = 100 * time.Millisecond

// QuietPeriod is the timer period of a part that has no peer to watch and no deadline near. A lone broker with its
// server and its clients wakes up only at these instants.
const QuietPeriod = time.Second

// Timer fires at the next multiple of its period on the wall clock.
type Timer struct {
	*time.Timer
	period time.Duration
	pace   *Pace
}

// New returns a running timer.
func New(period time.Duration) Timer { return (*Pace)(nil).New(period) }

// Again restarts a timer that has fired.
func (t Timer) Again() { t.pace.Reset(t.Timer, untilNextMultiple(t.period)) }

// AgainQuiet is Again, but for the next multiple of QuietPeriod.
func (t Timer) AgainQuiet() { t.pace.Reset(t.Timer, Next(t.period/8, QuietPeriod)) }

// untilNextMultiple returns the time to the next multiple of period. It skips one that is very near: if the wall clock
// lags, that is the instant for which the timer has just fired.
func untilNextMultiple(period time.Duration) time.Duration {
	return Next(period/8, period)
}

// Next returns the time until the first multiple of period that is more than least away.
func Next(least, period time.Duration) time.Duration {
	return least + period - time.Duration(uint64(time.Now().Add(least).UnixNano())%uint64(period))
}

// Within shortens a wait that may end early, so that it ends on a multiple of QuietPeriod or else of IdlePeriod. It
// takes off less than Slack(d).
func Within(d time.Duration) time.Duration {
	if d < 2*IdlePeriod {
		return d
	}
	period := Slack(d)
	return Next(d-period, period)
}

// Slack returns how early a wait may end so that it shares an instant with other timers. That is half of it at most.
func Slack(d time.Duration) time.Duration {
	if d >= 2*QuietPeriod {
		return QuietPeriod
	}
	return min(IdlePeriod, d/2)
}
