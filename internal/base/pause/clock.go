package pause

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/wake"
)

const (
	// tolerance is how late the timer may fire before the delay counts as a pause.
	tolerance = 250 * time.Millisecond
	// grain is how long readers reuse the last check for a pause, without the mutex. Up to that much of each pause
	// therefore counts as running time.
	grain = 50 * time.Millisecond
	// alertTime is how long after a pause the timer fires every beat.IdlePeriod, to notice a debugger's short steps
	// too.
	alertTime = time.Minute
	// loggedMin is the shortest pause that is logged, and that begins an alertTime.
	loggedMin = 2 * time.Second
	// never is the due time of a timer that does not run.
	never = time.Duration(math.MaxInt64 / 2)
)

// Clock is the monotonic clock without the pauses of the process, such as a breakpoint or SIGSTOP. A nil Clock leaves
// nothing out. It is safe for concurrent use.
//
// A goroutine (run) keeps a timer going, and records when that timer is due. If any reader finds the timer overdue, and
// no other has checked meanwhile, the process has stood still, and the time since the last check is added to paused.
// "Uptime" is the time since origin, pauses included.
type Clock struct {
	name   string
	origin time.Time
	alone  atomic.Bool // see SetAlone
	stop   context.CancelFunc
	done   chan struct{}

	// paused is the sum of the pauses up to the uptime checkedUntil. checkLocked stores paused first and read loads it
	// last, so a reader never pairs a new checkedUntil with an old sum.
	paused, checkedUntil atomic.Int64

	mu struct {
		sync.Mutex
		due time.Duration // the uptime at which the timer fires
	}
}

// running maps names to the Clocks that have not been closed.
var running sync.Map

// Start returns a Clock, which leaves out no pause before SetAlone. name must be unique among all processes.
// If pace is not nil, Start returns nil: such a test runs in virtual time, which has no pauses and must not pay for a
// timer.
func Start(name string, pace *beat.Pace, log *slog.Logger) *Clock {
	if pace != nil {
		return nil
	}

	ctx, stop := context.WithCancel(context.Background())
	c := &Clock{name: name, origin: time.Now(), stop: stop, done: make(chan struct{})}
	c.mu.due = never
	running.Store(name, c)
	go c.run(ctx, log)
	return c
}

// Find returns the Clock of a name, or nil if it does not run in this process.
func Find(name string) *Clock {
	found, _ := running.Load(name)
	c, _ := found.(*Clock)
	return c
}

// Name returns the name that was passed to Start.
func (c *Clock) Name() string { return c.name }

// Close ends the Clock's goroutine. Later pauses count in full.
func (c *Clock) Close() {
	if c == nil {
		return
	}
	running.Delete(c.name)
	c.stop()
	<-c.done
}

// SetAlone says whether the whole cluster is in this process. Only then are pauses left out, because other processes
// keep running during a pause, and their timeouts do too.
func (c *Clock) SetAlone(alone bool) {
	if c != nil {
		c.alone.Store(alone)
	}
}

func (c *Clock) run(ctx context.Context, log *slog.Logger) {
	defer close(c.done)
	defer c.expect(never)
	tick := time.NewTimer(never)
	defer tick.Stop()

	var alertUntil time.Time
	for ctx.Err() == nil {
		period := beat.QuietPeriod
		if time.Now().Before(alertUntil) {
			period = beat.IdlePeriod
		}

		before := c.Paused()
		// Wake at a multiple of period, when the process's other timers fire too, but not within period/8 from now.
		wait := beat.Next(period/8, period)
		c.expect(wait)
		tick.Reset(wait)
		wake.Wait(ctx, tick.C)

		if length := c.Paused() - before; length >= loggedMin {
			alertUntil = time.Now().Add(alertTime)
			log.Info("the process was paused; the pause does not count towards its own locks, sessions and timeouts", "for", length.Round(time.Second))
		}
	}
}

// expect notes when the timer fires next.
func (c *Clock) expect(wait time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.due = c.checkLocked() + wait
}

// checkLocked adds a pause that has just ended, and returns the uptime.
func (c *Clock) checkLocked() time.Duration {
	uptime := time.Since(c.origin)
	lastRan := time.Duration(c.checkedUntil.Load()) // the last check, plus the grain in which readers made none
	stoodStill := uptime > max(c.mu.due, lastRan)+tolerance
	if stoodStill && c.alone.Load() {
		c.paused.Add(int64(uptime - lastRan))
	}
	c.checkedUntil.Store(int64(uptime + grain))
	return uptime
}

// read returns the uptime, and the sum of the pauses within it.
func (c *Clock) read() (uptime, paused time.Duration) {
	checkedUntil := time.Duration(c.checkedUntil.Load())
	paused = time.Duration(c.paused.Load())
	uptime = time.Since(c.origin) // last, so that a pause between these lines is noticed
	if uptime <= checkedUntil {
		return uptime, paused
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	uptime = c.checkLocked()
	return uptime, time.Duration(c.paused.Load())
}

// Paused returns the sum of the pauses so far.
func (c *Clock) Paused() time.Duration {
	if c == nil {
		return 0
	}
	_, paused := c.read()
	return paused
}

// Noticed is Paused without a look at the time, so it may lack a pause that has just ended.
func (c *Clock) Noticed() time.Duration {
	if c == nil {
		return 0
	}
	return time.Duration(c.paused.Load())
}

// Now returns the running time. It is no date: compare it only with other results of Now.
func (c *Clock) Now() time.Time {
	if c == nil {
		return time.Now()
	}
	uptime, paused := c.read()
	return c.origin.Add(uptime - paused)
}

// Since returns for how long the process has run since a result of Now.
func (c *Clock) Since(t time.Time) time.Duration {
	if c == nil {
		return time.Since(t)
	}
	return c.Now().Sub(t)
}
