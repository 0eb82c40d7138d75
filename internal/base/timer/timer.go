// Package timer waits for durations that may have run out already, without touching a timer that is due.
//
// It works around a fault of Go 1.26 (golang/go#78156). In a synctest bubble, a goroutine that starts or receives from
// a due timer runs that timer itself, with a race detector context that the whole bubble shares. If another timer runs
// at that moment, "go test -race" can crash. The workaround covers the frequent cases; a select that another event has
// woken at its timer's instant can still meet the fault. This shows it:
//
//	go test -race ./internal/base/timer/testdata/crash
package timer

import "time"

// After is time.After for a duration that may be zero or negative.
func After(d time.Duration) <-chan time.Time {
	if d <= 0 {
		return elapsed()
	}
	return time.After(d)
}

// Reset is After with a timer that the caller reuses. The caller receives from the returned channel, not from t.C.
func Reset(t *time.Timer, d time.Duration) <-chan time.Time {
	if d <= 0 {
		return elapsed()
	}
	t.Reset(d)
	return t.C
}

// Soonest is the least duration for a timer of time.AfterFunc. With less, the timer would be due when it starts.
const Soonest = time.Nanosecond

// Interval replaces a time.Ticker whose tick may fall due while its goroutine does other work. It needs no Stop.
type Interval struct {
	period time.Duration
	next   time.Time
}

// NewInterval returns an Interval that is first due after period, or never if period is not positive.
func NewInterval(period time.Duration) *Interval {
	return &Interval{period: period, next: time.Now().Add(period)}
}

// Due returns a channel for one wait for the next tick. After a receive from it, the caller calls Advance.
func (i *Interval) Due() <-chan time.Time {
	if i.period <= 0 {
		return nil
	}
	return After(time.Until(i.next))
}

// Advance begins the next period.
func (i *Interval) Advance() { i.next = time.Now().Add(i.period) }

func elapsed() <-chan time.Time {
	c := make(chan time.Time)
	close(c)
	return c
}
