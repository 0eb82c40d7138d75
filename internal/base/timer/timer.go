// Package timer waits for durations that may have run out already, without touching a timer that is due.
//
// It works around a fault of Go (golang/go#78156). In a synctest bubble, a goroutine that receives from a due timer
// runs that timer itself, with a race detector context that the whole bubble shares. If two goroutines do so at once,
// "go test -race" can crash. This shows the fault:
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

func elapsed() <-chan time.Time {
	c := make(chan time.Time)
	close(c)
	return c
}
