package pause

import (
	"context"
	"sync"
	"time"
)

// Timer calls a function after a span of running time, which leaves out pauses of the process such as a breakpoint.
type Timer struct {
	clock *Clock
	began time.Time
	span  time.Duration
	fn    func()

	mu    sync.Mutex
	timer *time.Timer
	ended bool
}

// AfterFunc is time.AfterFunc in running time.
func (c *Clock) AfterFunc(d time.Duration, fn func()) *Timer {
	t := &Timer{clock: c, began: c.Now(), span: d, fn: fn}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = time.AfterFunc(d, t.fire)
	return t
}

// fire calls the function, or waits on for as long as the process was paused.
func (t *Timer) fire() {
	left := t.span - t.clock.Since(t.began)
	if left <= 0 {
		if t.Stop() {
			t.fn()
		}
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.ended {
		t.timer.Reset(left)
	}
}

// Stop reports whether it has prevented the call.
func (t *Timer) Stop() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	prevented := !t.ended
	t.ended = true
	t.timer.Stop()
	return prevented
}

// WithTimeout is context.WithTimeout in running time. Each pause moves the context's Deadline, but not its parent's.
func (c *Clock) WithTimeout(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return c.WithTimeoutCause(parent, d, context.DeadlineExceeded)
}

// WithTimeoutCause is WithTimeout with the cause that context.Cause returns after the timeout.
func (c *Clock) WithTimeoutCause(parent context.Context, d time.Duration, cause error) (context.Context, context.CancelFunc) {
	// Pauses are left out only if the process is alone, that is, holds the whole cluster. Other processes keep running
	// during a pause, and so do their timeouts.
	if c == nil || d <= 0 || !c.alone.Load() {
		return context.WithTimeoutCause(parent, d, cause)
	}

	withCause, cancel := context.WithCancelCause(parent)
	signal, release := context.WithCancel(withCause)
	ctx := &timeoutContext{Context: withCause, signal: signal, clock: c, pausedBefore: c.Paused(), deadline: time.Now().Add(d)}
	timer := c.AfterFunc(d, func() {
		ctx.mu.Lock()
		defer ctx.mu.Unlock()
		ctx.timedOut = withCause.Err() == nil // false if the parent or the caller has cancelled first
		cancel(cause)
	})

	return ctx, func() {
		timer.Stop()
		cancel(nil)
		release()
	}
}

// timeoutContext is a context that is cancelled at its timeout, but then reports context.DeadlineExceeded.
type timeoutContext struct {
	context.Context // has the values and the cause
	// signal is a child of that context, and supplies the Done channel. With the embedded context's own channel,
	// package context would bypass this type's Err, and derived contexts would report a timeout as Canceled.
	signal context.Context

	clock        *Clock
	pausedBefore time.Duration // the total of the clock's pauses when the context was made
	deadline     time.Time     // if no pause comes

	mu       sync.Mutex
	timedOut bool
}

// Done implements context.Context.
func (c *timeoutContext) Done() <-chan struct{} { return c.signal.Done() }

// AfterFunc saves package context a goroutine for each derived context.
func (c *timeoutContext) AfterFunc(fn func()) (stop func() bool) {
	return context.AfterFunc(c.signal, fn)
}

// Err implements context.Context.
func (c *timeoutContext) Err() error {
	err := c.signal.Err()
	if err == nil {
		return nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timedOut {
		return context.DeadlineExceeded
	}
	return err
}

// Deadline implements context.Context.
func (c *timeoutContext) Deadline() (time.Time, bool) {
	own := c.deadline.Add(c.clock.Paused() - c.pausedBefore)
	if parent, ok := c.Context.Deadline(); ok && parent.Before(own) {
		return parent, true
	}
	return own, true
}
