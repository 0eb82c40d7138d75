package inject

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

const (
	// RequestPeriod is the period of Await for a check that sends requests.
	RequestPeriod = 50 * time.Millisecond
	// MemoryPeriod is that for a check that only reads memory.
	MemoryPeriod = 2 * time.Millisecond
	// While nothing is written, each wait of Await is quietGrowth times the last. The longest lets idle mode begin.
	quietGrowth = 4
	quietMax    = 2 * beat.AwakeFor
)

// Await repeats a check until that returns nil, at first quickly and then once in each period. If ctx, which must have
// a deadline, ends first, Await returns the check's last error.
//
// In virtual time, for which there is a pace, polling would cost far more than sleeping. There a check follows each
// write within the period. Without writes, checks get rarer, and they stop in idle mode.
func Await(ctx context.Context, pace *beat.Pace, period time.Duration, check func() error) error {
	backoff := retry.Backoff{First: time.Millisecond, Max: period}
	quiet := period
	var last error
	for polls := 1; ; polls++ {
		written := pace.NextWrite()
		err := check()
		if err == nil {
			return nil
		}
		deadline, _ := ctx.Deadline()
		if last == nil || time.Now().Before(deadline) { // a later error is only the deadline's
			last = err
		}

		delay := backoff.Delay(polls)
		if pace != nil && delay == period {
			lastCheck := deadline.Add(-2 * period)
			if awaitWrite(pace, written, quiet-period, lastCheck) {
				quiet = period
			} else {
				quiet = min(quiet*quietGrowth, quietMax)
			}
		}
		if retry.Sleep(ctx, delay) != nil {
			return last
		}
	}
}

// awaitWrite reports whether a write comes within d. If none does, it also waits out idle mode, but only until limit.
func awaitWrite(pace *beat.Pace, written <-chan struct{}, d time.Duration, limit time.Time) bool {
	ctx, cancel := context.WithDeadline(context.Background(), limit)
	defer cancel()
	select {
	case <-written:
		return true
	case <-time.After(d):
	case <-ctx.Done():
	}

	for ctx.Err() == nil && pace.Idle() {
		pace.WaitWhileIdle(ctx)
	}
	select {
	case <-written:
		return true
	default:
		return false
	}
}
