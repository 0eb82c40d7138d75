package queuehost

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
)

// waitQueue holds the fetches that wait for a group's records in a partition, oldest first. Wake wakes only the first,
// which wakes the next when it leaves. So members take turns, and one record does not wake them all.
type waitQueue struct {
	mu      sync.Mutex
	waiters []*backend.Waiter
	// selective makes Wake wake all, because the members differ in their filters, or in which suspects they may take.
	selective atomic.Bool
}

func (q *waitQueue) setSelective(on bool) {
	if q.selective.Load() != on {
		q.selective.Store(on)
		q.wakeAll()
	}
}

func (q *waitQueue) join(w *backend.Waiter) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiters = append(q.waiters, w)
}

func (q *waitQueue) leave(w *backend.Waiter) {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.waiters, w)
	q.waiters = slices.Delete(q.waiters, i, i+1)
	if i == 0 && len(q.waiters) > 0 {
		q.waiters[0].Wake()
	}
}

// Wake implements backend.Watcher.
func (q *waitQueue) Wake() {
	if q.selective.Load() {
		q.wakeAll()
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiters) > 0 {
		q.waiters[0].Wake()
	}
}

// Note implements backend.Watcher.
func (q *waitQueue) Note() {}

func (q *waitQueue) wakeAll() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, w := range q.waiters {
		w.Wake()
	}
}
