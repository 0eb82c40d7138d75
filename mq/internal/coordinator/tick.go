package coordinator

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
)

// TickPeriod is the interval of ticks while a request waits, and the resolution of fsm.Timed. Otherwise machines are
// ticked every beat.IdlePeriod, and a coordinator without shards sleeps.
const TickPeriod = 20 * time.Millisecond

// alarm brings the next tick forward. It fires at most once between two ticks.
type alarm struct {
	set  atomic.Bool
	rung chan struct{}
}

func (a *alarm) ring() {
	if a.set.Load() && a.set.Swap(false) {
		wake.Up(a.rung)
	}
}

// tick advances the machines' time.
func (c *Coordinator[M]) tick() {
	// The timer is never already due when the receive begins. Package timer explains why that matters.
	t := time.NewTimer(beat.IdlePeriod)
	defer t.Stop()
	for more := true; more; more = c.awaitTick(t) {
		c.alarm.set.Store(true) // before visiting the shards: one with a waiting request fires the alarm when ticked
		shards, due := c.Shards(), int64(math.MaxInt64)
		for _, s := range shards {
			s.Do(func(m M, now int64) {
				m.Tick(now)
				if timed, ok := any(m).(fsm.Timed); ok {
					due = min(due, timed.Due())
				}
			})
		}
		if c.cfg.Ticked != nil {
			c.cfg.Ticked()
		}
		if len(shards) > 0 {
			now := c.cfg.Clock.Steady()
			left := time.Duration(min(due, now+beat.RoundMax.Milliseconds())-now) * time.Millisecond
			c.cfg.Pace.ResetWithin(t, untilTick(left), left)
		} else {
			t.Stop()
		}
	}
}

// awaitTick waits for the timer, which the alarm brings forward. It returns false if the coordinator has ended.
func (c *Coordinator[M]) awaitTick(t *time.Timer) bool {
	for {
		select {
		case <-t.C:
			return true
		case <-c.alarm.rung:
			t.Reset(beat.Next(0, TickPeriod))
		case <-c.ended:
			return false
		}
	}
}

// untilTick is the time until the next beat, or until the first tick after left if that comes sooner.
func untilTick(left time.Duration) time.Duration {
	const near = TickPeriod / 8
	left = min(left, beat.IdlePeriod) - time.Millisecond // the machines' time is rounded down
	return min(beat.Next(near, beat.IdlePeriod), beat.Next(max(left, near), TickPeriod))
}
