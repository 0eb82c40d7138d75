package workers

import (
	"bytes"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
)

const (
	idleMax     = 4        // goroutines that stay with nothing to do
	backlog     = 4        // functions queued for each goroutine on its way, above which another one comes
	queueMax    = 4096     // functions that an empty queue keeps room for
	bufferBytes = 32 << 10 // of Worker.Buffer
)

// Pool is a queue of functions and the goroutines that run them, which are there
// while it has members. Use New. All methods are safe for concurrent use.
type Pool struct {
	mu struct {
		sync.Mutex
		wanted  sync.Cond // called is not 0, or members is
		queue   []func(*Worker)
		head    int // queue[:head] has been taken
		idle    int // that wait
		called  int // of them, those who are to come
		members int
	}
	// coming is how many goroutines will look at the queue, whatever they run before. It is
	// changed under mu, but for MayBlock.
	coming    atomic.Int32
	comingMax int32 // as many as can run at once
}

// Worker is one of a pool's goroutines, or any other one that does the same work.
type Worker struct {
	// Goroutine is its number, see GoroutineID.
	Goroutine uint64
	// Buffer is for what is read on it, and free again while callbacks run. A worker of no
	// pool has none until somebody makes one.
	Buffer []byte

	pool  *Pool // nil: of none
	alone bool  // it may block
}

// New returns a pool without members.
func New() *Pool {
	c := &Pool{comingMax: int32(runtime.GOMAXPROCS(0))}
	c.mu.wanted.L = &c.mu.Mutex
	return c
}

// Self is the calling goroutine as a worker of no pool.
func Self() *Worker { return &Worker{Goroutine: GoroutineID()} }

// Join adds a member, who may call Run until it leaves.
func (c *Pool) Join() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.members++
}

// Leave ends a Join. What is queued still runs.
func (c *Pool) Leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.members--; c.mu.members == 0 {
		c.mu.wanted.Broadcast()
	}
}

// Run has a goroutine call fn. It does not wait, and may be called with locks held
// that fn takes.
func (c *Pool) Run(fn func(*Worker)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.queue = append(c.mu.queue, fn)
	if coming := c.coming.Load(); coming < c.comingMax && len(c.mu.queue)-c.mu.head > backlog*int(coming) {
		c.callLocked()
	}
}

// callLocked has one more goroutine look at the queue.
func (c *Pool) callLocked() {
	c.coming.Add(1)
	if c.mu.idle > c.mu.called {
		c.mu.called++
		c.mu.wanted.Signal()
		return
	}
	go c.work()
}

// MayBlock says that the function which h runs may block from now on, or end its
// goroutine. Until then it must not: others may wait for it to return.
func (h *Worker) MayBlock() {
	if h.pool == nil || h.alone {
		return
	}
	h.alone = true
	c := h.pool
	if c.coming.Add(-1) > 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.coming.Load() == 0 && c.mu.head < len(c.mu.queue) {
		c.callLocked()
	}
}

// work is a goroutine of the pool. It holds no lock around fn, which may panic or end it.
func (c *Pool) work() {
	h := &Worker{Goroutine: GoroutineID(), Buffer: make([]byte, bufferBytes), pool: c}
	for fn := c.next(h); fn != nil; fn = c.next(h) {
		fn(h)
	}
}

// next waits for what h is to run. It returns nil if h is to end.
func (c *Pool) next(h *Worker) func(*Worker) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h.alone {
		h.alone = false
		c.coming.Add(1)
	}
	for {
		if fn := c.takeLocked(); fn != nil {
			return fn
		}
		c.coming.Add(-1)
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

// waitLocked waits until the goroutine is called. It is false if it is to end.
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

// GoroutineID is the number in "goroutine 17 [running]:" of the caller. It costs a
// microsecond.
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
