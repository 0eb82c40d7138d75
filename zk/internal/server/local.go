package server

import (
	"sync"

	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/session"
)

// locals holds the local sessions, which only this server knows. They have no entries in the history, own no
// ephemerals, and end with the server. With LocalSessionsUpgrading, one that creates an ephemeral first becomes a
// global session with the same id.
type locals struct {
	mu    sync.Mutex
	table *session.Table
}

func newLocals(cfg *servercfg.Config) *locals {
	return &locals{table: session.New(session.Config{TickMillis: cfg.TickTime.Milliseconds()})}
}

func (l *locals) add(id int64, timeout int32, now int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.table.Add(id, timeout, now)
}

func (l *locals) has(id int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.table.Has(id)
}

func (l *locals) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.table.Len()
}

func (l *locals) remove(id int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.table.Remove(id)
}

// resume restarts a session's timer for a new connection. It returns false if the session has ended.
func (l *locals) resume(id int64, timeout int32, now int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.table.Touch(id, now) {
		return false
	}
	l.table.Add(id, timeout, now)
	return true
}

// touch restarts the timers of the heard sessions. It removes and returns the sessions that have expired.
func (l *locals) touch(heard []int64, now int64) (expired []int64) {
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
