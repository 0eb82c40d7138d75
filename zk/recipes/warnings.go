package recipes

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

// This file logs what holds up a recipe. An election, a barrier and an empty queue wait in silence, since a healthy
// program may wait there for ever.

// warnOfOwner logs a long wait for an ephemeral of another session, until stop is called.
func (n *namedEphemerals) warnOfOwner(path string, owner int64) (stop func()) {
	return retry.WhileWaiting(func(waited time.Duration) {
		cmp.Or(n.log, n.c.Logger()).Warn("recipes: waiting for an id that another session holds",
			"path", path, "session", fmt.Sprintf("%#x", uint64(owner)), "for", waited,
			"cure", "give each process its own id; the id of a killed process is free when its session expires")
	})
}

// warnOfHolder logs a wait for a lock or a permit, until stop is called. Contention is normal, and a standby may wait
// for ever, so it logs only once, after a minute.
func warnOfHolder(c *zk.Client, path string) (stop func()) {
	logged := false
	return retry.WhileWaiting(func(waited time.Duration) {
		if logged || waited < time.Minute {
			return
		}
		logged = true
		c.Logger().Warn("recipes: waiting for a lock or a permit that is still held", "path", path, "for", waited,
			"cure", "look for a holder that hangs or has not called Release; the znodes below the path name its session")
	})
}

// warnOfForgottenGrant logs once that a grant has outlasted its holder's work by a minute, unless stop is called.
func warnOfForgottenGrant(c *zk.Client, path string) (stop func()) {
	logged := false
	return retry.WhileWaiting(func(waited time.Duration) {
		if logged || waited < time.Minute || c.State() != zk.StateConnected {
			return
		}
		logged = true
		c.Logger().Warn("recipes: a grant is still held, although its context has ended with a lost connection", "path", path, "for", waited,
			"cure", "call Release when the context of Grant.Context ends; LeaderSelector and WithLock do that for you")
	})
}

// briefTermsMax is how often in a row a leader may return at once, without an error, before that is logged.
const briefTermsMax = 10

// briefTerms counts the consecutive terms of a LeaderSelector in which its function has returned at once.
type briefTerms int

func (n *briefTerms) note(log *slog.Logger, took time.Duration) {
	*n++
	if took >= time.Millisecond {
		*n = 0
	}
	if *n == briefTermsMax {
		log.Warn("recipes: the leader keeps returning at once, and so resigns",
			"cure", "do the work within the function, and return when its context ends")
	}
}

// staleReads times the warnings about a Cache that is read while it is stale.
type staleReads struct {
	mu     sync.Mutex
	warnAt time.Time // zero: the copy is not known to be stale
}

// begin records that the copy is stale, unless that is known.
func (s *staleReads) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.warnAt.IsZero() {
		s.warnAt = time.Now().Add(retry.LastingAfter)
	}
}

func (s *staleReads) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.warnAt = time.Time{}
}

// takeWarning reports whether a warning is due, and then postpones the next one.
func (s *staleReads) takeWarning() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.warnAt.IsZero() || time.Now().Before(s.warnAt) {
		return false
	}
	s.warnAt = time.Now().Add(time.Minute)
	return true
}

// warnIfStale logs a read of a copy that has had no connection or no session for a while.
func (k *Cache) warnIfStale() {
	c := k.client.Load()
	if c == nil || !k.Stale() {
		return
	}
	cause := k.Err()
	loading := cause == nil && c.State() == zk.StateConnected
	if loading || errors.Is(cause, ErrReleased) {
		return
	}

	k.staleReads.begin()
	if !k.staleReads.takeWarning() {
		return
	}

	cure := "use NewLastingCache or NewLastingService on an open SharedSession, or make a new one within RunSessions"
	if cause == nil {
		cause = zk.ErrConnectionLoss
		cure = "check that a majority of the servers runs, and that this machine reaches them"
	}
	c.Logger().Warn("recipes: a Service or Cache is stale, and is still being read", "path", k.path, "err", cause, "cure", cure)
}
