package queuehost

import (
	"sync"
	"time"
)

// retirement records since when a stopping broker has handed out no more records of each queue. It is safe for
// concurrent use, and takes no other lock.
type retirement struct {
	mu      sync.Mutex
	all     time.Time            // zero until retireAll
	earlier map[string]time.Time // the queues that were retired ahead of the others
}

// retire retires one queue, unless it is retired.
func (r *retirement) retire(queue string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.earlier == nil {
		r.earlier = map[string]time.Time{}
	}
	if r.all.IsZero() && r.earlier[queue].IsZero() {
		r.earlier[queue] = time.Now()
	}
}

// retireAll retires the other queues, also those that do not exist yet.
func (r *retirement) retireAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.all.IsZero() {
		r.all = time.Now()
	}
}

func (r *retirement) allRetired() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.all.IsZero()
}

// since returns when a queue was retired.
func (r *retirement) since(queue string) (at time.Time, retired bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if at, retired = r.earlier[queue]; retired {
		return at, true
	}
	return r.all, !r.all.IsZero()
}

func (r *retirement) isRetired(queue string) bool {
	_, retired := r.since(queue)
	return retired
}
