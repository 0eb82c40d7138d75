package peer

import (
	"errors"
	"maps"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// refusedError is why a server that claims to be id is rejected. id is 0 if it has not claimed any.
type refusedError struct {
	id  zab.ServerID
	err error
}

func (e *refusedError) Error() string { return e.err.Error() }

func (e *refusedError) Unwrap() error { return e.err }

// refusals records when each rejected server or host was last logged: a rejected server retries at once, forever.
type refusals struct {
	mu       sync.Mutex
	loggedAt map[string]time.Time
}

const (
	refusalInterval = time.Minute
	refusalsMax     = 1024
)

// shouldLog reports whether a rejection should be logged.
func (r *refusals) shouldLog(from net.Addr, err error) bool {
	who, _, splitErr := net.SplitHostPort(from.String())
	if splitErr != nil {
		who = from.String()
	}
	if e, ok := errors.AsType[*refusedError](err); ok && e.id > 0 && e.id <= membership.ServerIDMax {
		who = "server " + strconv.Itoa(int(e.id))
	}
	return r.due(who)
}

// due reports whether enough time has passed to log the same server or host again.
func (r *refusals) due(who string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if at, known := r.loggedAt[who]; known && now.Sub(at) < refusalInterval {
		return false
	}
	if len(r.loggedAt) >= refusalsMax {
		maps.DeleteFunc(r.loggedAt, func(_ string, at time.Time) bool { return now.Sub(at) >= refusalInterval })
	}
	if len(r.loggedAt) >= refusalsMax {
		return false
	}
	r.loggedAt[who] = now
	return true
}
