package inject

import (
	"slices"
	"sync"
)

// Undo ends the faults that a test has made in servers that other tests use after it. A nil Undo does nothing.
type Undo struct{ heals, restarts cleanups }

// Heal adds a function that ends the fault of a link or a disk.
func (u *Undo) Heal(fn func()) {
	if u != nil {
		u.heals.add(fn)
	}
}

// Restart adds a function that restarts a server. Restarts run after the functions of Heal, because a server needs its
// links and its disk to start. They run concurrently, because each server may wait for a quorum.
func (u *Undo) Restart(fn func()) {
	if u != nil {
		u.restarts.add(fn)
	}
}

func (u *Undo) isEmpty() bool { return u.heals.isEmpty() && u.restarts.isEmpty() }

func (u *Undo) run() {
	u.heals.run()

	var restarting sync.WaitGroup
	for _, restart := range u.restarts.take() {
		restarting.Go(restart)
	}
	restarting.Wait()
}

// cleanups is a stack of functions. It is safe for concurrent use.
type cleanups struct {
	mu    sync.Mutex
	stack []func()
}

func (c *cleanups) add(fn func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stack = append(c.stack, fn)
}

func (c *cleanups) isEmpty() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.stack) == 0
}

func (c *cleanups) take() []func() {
	c.mu.Lock()
	defer c.mu.Unlock()
	stack := c.stack
	c.stack = nil
	return stack
}

// run calls and removes the functions, the newest first.
func (c *cleanups) run() {
	for _, fn := range slices.Backward(c.take()) {
		fn()
	}
}
