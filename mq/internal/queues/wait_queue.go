package queues

import (
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
)

// waitQueue holds the fetches that wait for a group's records in a partition, oldest first. Wake wakes only the first,
// which wakes the next when it leaves. So members take turns, and one record does not wake them all.
type waitQueue struct {
	mu      sync.Mutex
	waiters []*backend.Waiter
}

func (l *waitQueue) join(w *backend.Waiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiters = append(l.waiters, w)
}

func (l *waitQueue) leave(w *backend.Waiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.waiters, w)
	if l.waiters = slices.Delete(l.waiters, i, i+1); i == 0 && len(l.waiters) > 0 {
		l.waiters[0].Wake()
	}
}

// Wake implements backend.Watcher.
func (l *waitQueue) Wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiters) > 0 {
		l.waiters[0].Wake()
	}
}

// Note implements backend.Watcher.
func (l *waitQueue) Note() {}

func (l *waitQueue) wakeAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.waiters {
		w.Wake()
	}
}
