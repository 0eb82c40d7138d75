package zksession

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// expiryStepMax caps the time that Expiry counts between two calls of Overdue. A longer gap probably means that the
// quorum was away, or that this process was paused.
const expiryStepMax = time.Second

// Expiry helps a caller that finds the ephemeral znode of another session, as a restarted broker may find its own id
// registered. If the owner has died, the session will expire and the znode will go. If the znode outlasts the wait that
// Expiry measures, the owner is alive.
//
// A plain timer would end too early: an ensemble expires sessions only while it has a quorum, and each new leader
// restarts their timeouts. So the wait starts again whenever a Sync fails or the leader changes.
type Expiry struct {
	client *zk.Client
	limit  time.Duration
	waited time.Duration // since the wait last started
	epoch  int64         // of the ensemble's leader at the last call of Overdue
	at     time.Time     // the time of that call
}

// NewExpiry starts the wait for a session with the given timeout, or the client's own if that is longer. ZooKeeper
// expires a session up to one tickTime late, and a timeout is at least two of those. So twice the timeout is enough.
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
