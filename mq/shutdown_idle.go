package mq

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// retryWaitMax is how long in all ShutdownWhenIdle waits for nothing but retries, if its context has no deadline.
const retryWaitMax = 30 * time.Second

var (
	errRetriesLeft = fmt.Errorf("retries would take too long: %w", context.DeadlineExceeded)
	errAbandoned   = errors.New("a consumer has failed and left records")
)

// ShutdownWhenIdle works off the client's backlog, and then calls [Client.Shutdown]. It is for mem:, where the backlog
// would be lost, for commands and for tests. A service on file: or node: keeps its backlog for the next start, and
// should call Shutdown. Stop your own sources of work first, such as an HTTP server.
//
// ShutdownWhenIdle waits for all that [Client.WaitIdle] waits for, and also for:
//
//   - consumers without a Group on which Handle runs. If such a consumer has records and no loop, Handle gets a second
//     to start.
//   - retries that fall due within its wait, and the records and messages behind them.
//
// It does not wait for delayed messages that are not due, or for paused queues, and returns no error for those.
// It does return one if Handle or Process has failed and left records on an open consumer. With a Group, it first waits
// for another loop as it does for a retry.
//
// The wait ends after four fifths of ctx's time at the latest, which leaves the rest to running handlers. Without a
// deadline, it lasts as long as there is new work, and for 30 s in all while only retries are left. However the wait
// ends, the client shuts down. The error has those of WaitIdle and Shutdown. If time was too short for some work or a
// retry, it says what was left, and wraps context.DeadlineExceeded.
//
// Once Shutdown or Close has begun, ShutdownWhenIdle is the same as Shutdown. From one of the client's handlers or
// callbacks it fails at once, and stops nothing.
func (c *Client) ShutdownWhenIdle(ctx context.Context) error {
	if c.calledFromHandler() || c.stopping() || c.isClosed() {
		return c.Shutdown(ctx)
	}

	goal := &allWork{}
	waiting := ctx
	if deadline, ok := ctx.Deadline(); ok {
		goal.deadline = deadline.Add(-time.Until(deadline) / 5)
		var cancel context.CancelFunc
		waiting, cancel = context.WithDeadline(ctx, goal.deadline)
		defer cancel()
	}
	waitErr := c.awaitIdle(waiting, goal)
	if waitErr == nil {
		c.stoppedIdle.Store(true)
	} else if errors.Is(waitErr, ErrClosed) && c.stoppedIdle.Load() { // a concurrent call came first
		waitErr = nil
	}
	return oneLine(waitErr, c.Shutdown(ctx))
}

// allWork is the idleGoal of ShutdownWhenIdle.
type allWork struct {
	deadline time.Time // of the wait; zero: none

	retryWait     time.Duration // for how long in all only retries were left
	onlyRetriesAt time.Time     // the time of the last count, if it found only retries
}

// includes leaves out a loop over Records without a group, as that of a table: Shutdown does not stop it.
func (*allWork) includes(consumer *Consumer, hasLoop, loopsMayStart bool) bool {
	latest := consumer.latestLoop()
	mayGetHandle := loopsMayStart && !latest.running
	return consumer.group != nil || hasLoop || mayGetHandle || latest.failure != nil
}

func (w *allWork) check(current, previous *backlog, loopsMayStart bool) (over bool, _ error) {
	newWork := current.markersDue || current.estimated
	retries := false
	abandoned := false
	for _, s := range current.sources {
		newWork = newWork || s.starting || s.ready+s.running+s.dying > s.repeated
		retries = retries || s.repeated+s.retrying > 0
		abandoned = abandoned || s.abandoned > 0
	}
	onlyRetries := retries && !newWork
	timeLeft := w.timeForRetries(onlyRetries)
	if onlyRetries && timeLeft <= 0 { // quick retries may never leave two equal counts
		return true, errRetriesLeft
	}

	if !current.idleSince(previous) || (abandoned && loopsMayStart) {
		return false, nil
	}
	for _, s := range current.sources {
		mayOnlySend := s.noLoop && loopsMayStart // then its retries are another client's
		if s.retrying > 0 && (s.retryIn <= timeLeft || mayOnlySend) {
			return false, nil
		}
	}
	if retries {
		return true, errRetriesLeft
	}
	if abandoned {
		return true, errAbandoned
	}
	return true, nil
}

// timeForRetries records a count, and returns how much longer the wait for retries may last.
func (w *allWork) timeForRetries(onlyRetries bool) time.Duration {
	if !w.deadline.IsZero() {
		return time.Until(w.deadline)
	}

	if !w.onlyRetriesAt.IsZero() {
		w.retryWait += time.Since(w.onlyRetriesAt)
	}
	w.onlyRetriesAt = time.Time{}
	if onlyRetries {
		w.onlyRetriesAt = time.Now()
	}
	return retryWaitMax - w.retryWait
}
