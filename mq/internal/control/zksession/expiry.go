package zksession

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// expiryStepMax caps the time that Expiry counts between two calls of Overdue. A longer gap probably means that the
// quorum was away, or that this process was paused.
const expiryStepMax = time.Second

// Expiry tells when the session of a process that has just died must have expired, so that a session which is still
// there belongs to a live process. An ensemble expires sessions only while it has a quorum, and each new leader
// restarts their timeouts. So Expiry counts only time under one leader that a quorum confirms.
type Expiry struct {
	client *zk.Client
	limit  time.Duration
	waited time.Duration
	epoch  int64
	at     time.Time // of the last call
}

// NewExpiry starts the wait for a session with the given timeout. A session expires up to one tick after its timeout,
// which is at least two ticks.
func NewExpiry(client *zk.Client, timeout time.Duration) *Expiry {
	return &Expiry{client: client, limit: 2*max(timeout, client.SessionTimeout()) + time.Second, at: time.Now()}
}

// Limit returns how long the wait lasts if the ensemble keeps its leader.
func (e *Expiry) Limit() time.Duration { return e.limit }

// Overdue reports whether the session must have expired. The caller polls it, and looks for the session afterwards. It
// blocks while the quorum is away.
func (e *Expiry) Overdue(ctx context.Context) bool {
	err := e.client.Sync(ctx, "/")
	step := min(time.Since(e.at), expiryStepMax)
	e.at = time.Now()
	// The upper half of a zxid is the epoch, which changes with the ensemble's leader.
	if epoch := e.client.LastZxid() >> 32; err != nil || epoch != e.epoch {
		e.epoch = epoch
		e.waited = 0
		return false
	}
	e.waited += step
	return e.waited > e.limit
}
