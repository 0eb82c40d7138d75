package queues

import (
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
)

// line has the fetches that wait for a group's records in a partition, oldest first. Only the first is woken, and it wakes the next when it leaves: members
// take turns, and a record does not wake them all. It is an backend.Watcher.
type line struct {
	mu      sync.Mutex
	waiters []*backend.Waiter
}

func (l *line) join(w *backend.Waiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiters = append(l.waiters, w)
}

func (l *line) leave(w *backend.Waiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.waiters, w)
	if l.waiters = slices.Delete(l.waiters, i, i+1); i == 0 && len(l.waiters) > 0 {
		l.waiters[0].Wake()
	}
}

// Wake implements backend.Watcher.
func (l *line) Wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiters) > 0 {
		l.waiters[0].Wake()
	}
}

// Note implements backend.Watcher.
func (l *line) Note() {}

func (l *line) wakeAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.waiters {
		w.Wake()
	}
}
