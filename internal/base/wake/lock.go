package wake

import "sync"

// Mutex is a lock that may be held across I/O. Unlike with sync.Mutex, a goroutine that waits for it is durably blocked
// for testing/synctest, so virtual time goes on while a disk hangs. The zero value is unlocked.
type Mutex struct {
	mu     sync.Mutex
	free   sync.Cond
	locked bool
}

// Lock waits until the mutex is free, and takes it.
func (m *Mutex) Lock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.free.L == nil {
		m.free.L = &m.mu
	}
	for m.locked {
		m.free.Wait()
	}
	m.locked = true
}

// Unlock frees the mutex.
func (m *Mutex) Unlock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.locked = false
	m.free.Signal()
}

// Once is like sync.Once, for a function that may wait for I/O. See Mutex.
type Once struct {
	mu   Mutex
	done bool
}

// Do calls f unless an earlier call has, and returns when that call of f has ended.
func (o *Once) Do(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.done {
		o.done = true
		f()
	}
}
