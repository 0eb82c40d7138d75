package retry

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/timer"
)

// Sleep waits for d, or until ctx ends. It returns ctx.Err(), so nil means that the caller may go on.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-timer.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Backoff is an exponential back-off: the delay starts at First and doubles with each failure, up to Max.
type Backoff struct{ First, Max time.Duration }

// Delay returns how long to wait after the given number of consecutive failures. Fewer than one count as one.
func (b Backoff) Delay(failures int) time.Duration {
	if doublings := max(failures, 1) - 1; b.First <= b.Max>>doublings { // shifts right, which cannot overflow
		return b.First << doublings
	}
	return b.Max
}

// Jitter shortens d by a random amount of up to half, so that clients that failed together do not retry together.
// int64N returns a random number in [0, n), as [math/rand/v2.Rand.Int64N] does.
func Jitter(d time.Duration, int64N func(n int64) int64) time.Duration {
	return d - time.Duration(int64N(int64(d)/2+1))
}

const (
	// A failure is lasting after lastingAfter, and is then reported once in each lastingPeriod.
	lastingAfter  = 5 * time.Second
	lastingPeriod = time.Minute
)

// Lasting tells when an operation has been failing for long enough to be reported. The zero value has seen no failure,
// and the caller resets a Lasting to it after a success. A minute without failures also resets it.
type Lasting struct{ first, last, due time.Time }

// Failed records a failure. It returns how long the failures have lasted, and whether to report this one.
func (l *Lasting) Failed(now time.Time) (lasted time.Duration, report bool) {
	if l.first.IsZero() || now.Sub(l.last) > lastingPeriod {
		l.first, l.due = now, now.Add(lastingAfter)
	}
	l.last = now
	if report = !now.Before(l.due); report {
		l.due = now.Add(lastingPeriod)
	}
	return now.Sub(l.first).Round(time.Second), report
}
