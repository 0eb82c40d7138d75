package crashtest

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// The load comes in bursts, so that a service has several inputs in hand when a fault hits it.
const burstCallsMax = 8

// feeder calls the test's load until it is stopped.
type feeder struct {
	task  *task
	stop  context.CancelFunc
	fed   chan struct{} // gets a value after a burst, if a fault waits for one
	calls int           // belongs to the task until that has ended
}

// startFeeder starts the load. The feeder owns random from then on.
func startFeeder(random *rand.Rand, burstPauseMax time.Duration, load func(n int)) *feeder {
	ctx, stop := context.WithCancel(context.Background())
	f := &feeder{stop: stop, fed: make(chan struct{})}
	f.task = startTask(func() {
		for retry.Sleep(ctx, between(random, 0, burstPauseMax)) == nil {
			for range 1 + random.IntN(burstCallsMax) {
				load(f.calls)
				f.calls++
			}

			select {
			case f.fed <- struct{}{}:
			default:
			}
		}
	})
	return f
}
