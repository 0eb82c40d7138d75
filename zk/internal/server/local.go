package server

import (
	"sync"

	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/session"
)

// localSessions holds the local sessions, which only this server knows. They have no entries in the history, own no
// ephemerals, and end with the server. With LocalSessionsUpgrading, one that creates an ephemeral first becomes a
// global session with the same id.
type localSessions struct {
	mu    sync.Mutex
	table *session.Table
}

func newLocalSessions(cfg *servercfg.Config) *localSessions {
	return &localSessions{table: session.New(session.Config{TickMillis: cfg.TickTime.Milliseconds()})}
}

func (l *localSessions) add(id int64, timeout int32, now int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.table.Add(id, timeout, now)
}

func (l *localSessions) has(id int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.table.Has(id)
}

func (l *localSessions) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.table.Len()
}

func (l *localSessions) remove(id int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.table.Remove(id)
}

// resume restarts a session's timer for a new connection. It returns false if the session has ended.
func (l *localSessions) resume(id int64, timeout int32, now int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.table.Touch(id, now) {
		return false
	}
	l.table.Add(id, timeout, now)
	return true
}

// touch restarts the timers of the heard sessions. It removes and returns the sessions that have expired.
func (l *localSessions) touch(heard []int64, now int64) (expired []int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.table.Len() == 0 {
		return nil
	}
	for _, id := range heard {
		l.table.Touch(id, now)
	}
	expired = l.table.Expired(now, nil)
	for _, id := range expired {
		l.table.Remove(id)
	}
	return expired
}
