package recipes

import (
	"context"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// RateLimiter lets one call pass in each interval, across all processes that use its path. Unused intervals are not
// saved up, so there is no burst after a pause. It keeps working through outages and expired sessions, and lets a call
// pass only in a slot that it has reserved in the ensemble. The processes' clocks need not agree, since all timestamps
// come from the ensemble's leader, but they must run at about the same rate.
//
// A program may keep a limiter or make one for each call, since the limiters of one SharedSession share a wait queue
// for each path. The znode at the path stays when the limiter is no longer used. If you delete it, the next call
// creates it again, and passes at once.
//
// A call costs one write, and a few reads while other processes compete. Below an interval of 100 ms, the callers that
// wait together in a process share a write. If writes are slower than that, the limiter does not reach its rate, and
// processes near the leader get most of the slots. A call that returns late can be followed by the next after less than
// the interval.
type RateLimiter struct {
	// ACL is the ACL of the znodes that the limiter creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL

	session  *SharedSession
	path     string
	interval time.Duration
}

// NewRateLimiter returns a RateLimiter at path. For 10 calls a second, interval is time.Second/10. Wait refuses an
// interval below a microsecond, which lacks its unit. If limiters on one path have different intervals, as during a
// deploy, each call uses up the interval of its own limiter.
func NewRateLimiter(session *SharedSession, path string, interval time.Duration) *RateLimiter {
	return &RateLimiter{session: session, path: path, interval: interval}
}

// Wait blocks until the caller may proceed, and then returns nil. The callers of one SharedSession pass in the order of
// their arrival, and processes take turns.
//
// Wait fails when ctx ends, or with an error that a retry cannot fix, such as zk.ErrNoAuth or zk.ErrClosed. If the next
// free slot is after the deadline of ctx, Wait reserves nothing, but still blocks until ctx ends.
func (l *RateLimiter) Wait(ctx context.Context) error {
	return wrapError("wait for", l.path, l.wait(ctx))
}

func (l *RateLimiter) wait(ctx context.Context) error {
	if l.interval <= 0 {
		return fmt.Errorf("%w: the interval is %v, and must be positive", zk.ErrBadArguments, l.interval)
	}
	if l.interval < time.Microsecond {
		return fmt.Errorf("%w: the interval is %v, which limits nothing; write a unit, as in time.Second/%d", zk.ErrBadArguments, l.interval, l.interval)
	}
	if err := l.session.validate(); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	w := &slotWaiter{ctx: ctx, interval: l.interval, acl: l.ACL, result: make(chan error, 1)}
	q := l.session.slotQueues.join(l.session, l.path, w)
	select {
	case err := <-w.result:
		return err
	case <-ctx.Done():
		q.leave(w)
		return ctx.Err()
	}
}
