package replicahost

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const (
	// fetchRetryPause is the pause after a fetch has failed, as a whole or for one partition. For a partition that
	// keeps failing it doubles, up to fetchRetryPauseMax.
	fetchRetryPause    = 20 * time.Millisecond
	fetchRetryPauseMax = 16 * fetchRetryPause
	// A follower often learns of a new topic a moment before its leader does, and the first producer waits for both. So
	// earlyRetries short pauses come first, unless more than earlyPausedMax partitions are failing.
	earlyRetryPause = time.Millisecond
	earlyRetries    = 3
	earlyPausedMax  = 16
)

// fetchPauses keeps the partitions whose fetches have failed out of a fetcher's requests for a while. A leader responds
// to such a fetch at once, so without a pause the fetcher would spin. Only the fetcher's goroutine uses it.
type fetchPauses struct {
	// failing keeps a partition after its pause has ended, so that the pause after another failure is longer.
	failing map[*Replica]*fetchPause
	// If retryScheduled is set, the fetcher must call resume at retryAt.
	retryScheduled bool
	retryAt        time.Time
}

// fetchPause counts a partition's pauses in one leader epoch.
type fetchPause struct {
	epoch       int32
	shortPauses int // of the earlyRetries
	longPauses  int
	until       time.Time // zero once the pause has ended
}

func newFetchPauses() fetchPauses { return fetchPauses{failing: map[*Replica]*fetchPause{}} }

// add pauses a partition whose fetch has failed. code is kerr.None if the failure was the follower's own.
func (ps *fetchPauses) add(p *Replica, epoch int32, code kerr.Code) {
	pause := ps.failing[p]
	if pause == nil || pause.epoch != epoch {
		pause = &fetchPause{epoch: epoch}
		ps.failing[p] = pause
	}
	if code == kerr.UnknownTopicID && pause.shortPauses < earlyRetries && len(ps.failing) <= earlyPausedMax {
		delay := earlyRetryPause << pause.shortPauses
		pause.shortPauses++
		pause.until = time.Now().Add(delay)
		ps.retryWithin(delay)
		return
	}

	pause.longPauses++
	pause.until = time.Now().Add(retry.Backoff{First: fetchRetryPause, Max: fetchRetryPauseMax}.Delay(pause.longPauses))
	ps.retryWithin(fetchRetryPause) // resume polls at this interval until the pause is over
}

// holds reports whether a partition is paused.
func (ps *fetchPauses) holds(p *Replica) bool {
	pause := ps.failing[p]
	return pause != nil && !pause.until.IsZero()
}

// forget ends a partition's pause, and forgets its failures.
func (ps *fetchPauses) forget(p *Replica) { delete(ps.failing, p) }

// forgetOtherEpoch is like forget, but only for failures in another leader epoch than this one.
func (ps *fetchPauses) forgetOtherEpoch(p *Replica, epoch int32) {
	if pause := ps.failing[p]; pause != nil && pause.epoch != epoch {
		ps.forget(p)
	}
}

// retryWithin makes resume run after d at the latest.
func (ps *fetchPauses) retryWithin(d time.Duration) {
	if at := time.Now().Add(d); !ps.retryScheduled || at.Before(ps.retryAt) {
		ps.retryScheduled = true
		ps.retryAt = at
	}
}

// resume ends the pauses that are over, and calls fetchAgain with their replicas.
func (ps *fetchPauses) resume(fetchAgain func(*Replica)) {
	now := time.Now()
	stillPaused := false
	for p, pause := range ps.failing {
		if now.Before(pause.until) {
			stillPaused = true
		} else if !pause.until.IsZero() {
			pause.until = time.Time{}
			fetchAgain(p)
		}
	}

	ps.retryScheduled = false
	if stillPaused {
		ps.retryWithin(fetchRetryPause)
	}
}
