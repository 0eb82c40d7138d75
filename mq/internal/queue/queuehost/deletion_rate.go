package queuehost

import (
	"sync"
	"time"
)

// A deletion and its erasure take about 16 syncs on each replica, however few records they remove. If every log deleted
// its finished records at once, quiet queues would cost more syncs for that than for their jobs. So the logs that a
// broker leads share one token bucket for their small deletions. Urgent ones (backend.Leader.DeletionIsUrgent) neither
// need nor take a token.

const (
	// The bucket holds deletionsBurst tokens, and gains one in each deletionPause.
	deletionsBurst = 8
	deletionPause  = 5 * time.Second
	// deletionWaitMax is how long a deletion waits for a token. The margin to five minutes is for the sweeps.
	deletionWaitMax = 5*time.Minute - 2*deletionPause
)

// deletionRate is a broker's token bucket for small deletions. The zero value is full. It is safe for concurrent use.
type deletionRate struct {
	mu     sync.Mutex
	fullAt time.Time
}

// untilToken returns the time until the bucket has a token, which is at most deletionPause.
func (r *deletionRate) untilToken() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return max(r.untilFullLocked()-(deletionsBurst-1)*deletionPause, 0)
}

// take takes a token. An overdue deletion may find none, and leaves no debt.
func (r *deletionRate) take() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fullAt = time.Now().Add(min(r.untilFullLocked()+deletionPause, deletionsBurst*deletionPause))
}

func (r *deletionRate) untilFullLocked() time.Duration { return max(time.Until(r.fullAt), 0) }

// deletionTurn is one log's wait for a token.
type deletionTurn struct {
	rate     *deletionRate
	deadline time.Time // from which the deletion needs no token; zero if no deletion waits
}

// newDeletionTurn returns the turn for a leader epoch. Waits are not stored, so as in newWriteBudget the first deletion
// of every epoch but 0 is overdue.
func newDeletionTurn(rate *deletionRate, epoch int32) deletionTurn {
	if epoch > 0 {
		return deletionTurn{rate: rate, deadline: time.Now()}
	}
	return deletionTurn{rate: rate}
}

// beginWait notes that the log has records to delete. The caller calls it before it asks the log's writeBudget, so that
// the two waits do not add up.
func (t *deletionTurn) beginWait() {
	if t.deadline.IsZero() {
		t.deadline = time.Now().Add(deletionWaitMax)
	}
}

// allows reports whether the waiting deletion may happen now. It takes no token.
func (t *deletionTurn) allows(urgent bool) bool { return urgent || t.waitMillis() == 0 }

// waitMillis returns how long a waiting deletion pauses before it asks again.
func (t *deletionTurn) waitMillis() int64 {
	return max(min(t.rate.untilToken(), time.Until(t.deadline)), 0).Milliseconds()
}

// spend records a deletion.
func (t *deletionTurn) spend(urgent bool) {
	t.deadline = time.Time{}
	if !urgent {
		t.rate.take()
	}
}
