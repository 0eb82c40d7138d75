package workers

import (
	"bytes"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
)

const (
	idleMax     = 4        // idle goroutines that are kept
	backlog     = 4        // queued functions for each active goroutine, above which another is woken
	queueMax    = 4096     // capacity that an empty queue keeps
	bufferBytes = 32 << 10 // of Worker.Buffer
)

// Pool is a queue of functions and the goroutines that run them. Idle goroutines end when the pool has no members.
// Create one with New. All methods are safe for concurrent use.
type Pool struct {
	mu struct {
		sync.Mutex
		wanted  sync.Cond // signalled when called > 0 or members == 0
		queue   []func(*Worker)
		head    int // queue[:head] has been taken
		idle    int // goroutines that wait on wanted
		called  int // idle goroutines that have been signalled
		members int
	}
	// active counts the goroutines that will return to the queue without blocking. It changes under mu, except in
	// MayBlock.
	active    atomic.Int32
	activeMax int32 // GOMAXPROCS
}

// Worker is one of a pool's goroutines, or any other one that does the same work.
type Worker struct {
	// Goroutine is the worker's GoroutineID.
	Goroutine uint64
	// Buffer is scratch space for reads on this goroutine, and is free again while callbacks run. For a worker without
	// a pool it is nil until a user allocates it.
	Buffer []byte

	pool     *Pool // may be nil
	mayBlock bool  // MayBlock was called
}

// New returns a pool without members.
func New() *Pool {
	c := &Pool{activeMax: int32(runtime.GOMAXPROCS(0))}
	c.mu.wanted.L = &c.mu.Mutex
	return c
}

// Self returns the calling goroutine as a worker without a pool.
func Self() *Worker { return &Worker{Goroutine: GoroutineID()} }

// Join adds a member, which may call Run until it leaves.
func (c *Pool) Join() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.members++
}

// Leave removes a member. Queued functions still run.
func (c *Pool) Leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.members--
	if c.mu.members == 0 {
		c.mu.wanted.Broadcast()
	}
}

// Run queues fn for a goroutine of the pool. It does not block, so the caller may hold locks that fn takes.
func (c *Pool) Run(fn func(*Worker)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.queue = append(c.mu.queue, fn)
	if active := c.active.Load(); active < c.activeMax && len(c.mu.queue)-c.mu.head > backlog*int(active) {
		c.callLocked()
	}
}

// callLocked wakes or starts one more goroutine.
func (c *Pool) callLocked() {
	c.active.Add(1)
	if c.mu.idle > c.mu.called {
		c.mu.called++
		c.mu.wanted.Signal()
		return
	}
	go c.work()
}

// MayBlock declares that the function which h is running may block, or end its goroutine, from now on. Before this call
// it must not, because other functions may be queued behind it.
func (h *Worker) MayBlock() {
	if h.pool == nil || h.mayBlock {
		return
	}
	h.mayBlock = true
	c := h.pool
	if c.active.Add(-1) > 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.active.Load() == 0 && c.mu.head < len(c.mu.queue) {
		c.callLocked()
	}
}

// work is a goroutine of the pool. It holds no lock around fn, which may panic or end the goroutine.
func (c *Pool) work() {
	h := &Worker{Goroutine: GoroutineID(), Buffer: make([]byte, bufferBytes), pool: c}
	for fn := c.next(h); fn != nil; fn = c.next(h) {
		fn(h)
	}
}

// next waits for h's next function. It returns nil if h must end.
func (c *Pool) next(h *Worker) func(*Worker) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h.mayBlock {
		h.mayBlock = false
		c.active.Add(1)
	}
	for {
		if fn := c.takeLocked(); fn != nil {
			return fn
		}
		c.active.Add(-1)
		if !c.waitLocked() {
			return nil
		}
	}
}

func (c *Pool) takeLocked() func(*Worker) {
	if c.mu.head == len(c.mu.queue) {
		c.mu.queue, c.mu.head = c.mu.queue[:0], 0
		if cap(c.mu.queue) > queueMax {
			c.mu.queue = nil
		}
		return nil
	}
	fn := c.mu.queue[c.mu.head]
	c.mu.queue[c.mu.head] = nil
	c.mu.head++
	return fn
}

// waitLocked waits until the goroutine is signalled. It returns false if the goroutine must end.
func (c *Pool) waitLocked() bool {
	if c.mu.idle >= idleMax {
		return false
	}
	c.mu.idle++
	for c.mu.called == 0 && c.mu.members > 0 {
		c.mu.wanted.Wait()
	}
	c.mu.idle--
	if c.mu.called == 0 {
		return false
	}
	c.mu.called--
	return true
}

// GoroutineID returns the caller's number, as in "goroutine 17 [running]:". It takes about a microsecond.
func GoroutineID() uint64 {
	var buf [48]byte
	b := bytes.TrimPrefix(buf[:runtime.Stack(buf[:], false)], []byte("goroutine "))
	if i := bytes.IndexByte(b, ' '); i > 0 {
		if id, err := strconv.ParseUint(string(b[:i]), 10, 64); err == nil {
			return id
		}
	}
	return 0
}
