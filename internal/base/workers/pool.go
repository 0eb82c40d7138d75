package workers

import (
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/goid"
	"github.com/vivarium-go/vivarium/internal/base/spawn"
)

const (
	idleMax  = 4    // idle goroutines that are kept, unless GOMAXPROCS is higher
	backlog  = 4    // queued functions for each active goroutine, above which another is woken
	queueMax = 4096 // capacity that an empty queue keeps
)

// Pool is a queue of functions and the goroutines that run them. Its members are the connections or servers that
// use it. Idle goroutines end when the pool has no members.
// Create one with New. All methods are safe for concurrent use.
//
// A goroutine is active (it takes functions from the queue), idle (it waits on wanted), or possibly blocked (its
// function has called MayBlock). While the queue has functions, at least one goroutine is active.
type Pool struct {
	mu struct {
		sync.Mutex
		wanted    sync.Cond // signalled when signalled > 0 or members == 0
		queue     []func(*Worker)
		head      int // queue[:head] has been taken
		idle      int // goroutines that wait on wanted
		signalled int // idle goroutines that have been signalled
		members   int
	}
	// active counts the goroutines that will return to the queue without blocking. It changes under mu, except in
	// MayBlock.
	active    atomic.Int32
	activeMax int32 // GOMAXPROCS
}

// Worker is one of a pool's goroutines, or any other one that does the same work.
type Worker struct {
	// Goroutine is the id of the worker's goroutine.
	Goroutine uint64
	// Buffer is scratch space for reads on this goroutine, and is free again while callbacks run. Its users allocate
	// and enlarge it.
	Buffer []byte

	pool     *Pool // may be nil
	mayBlock bool  // MayBlock was called
}

// New returns a pool without members.
func New() *Pool {
	p := &Pool{activeMax: int32(runtime.GOMAXPROCS(0))}
	p.mu.wanted.L = &p.mu.Mutex
	return p
}

// Self returns the calling goroutine as a worker without a pool.
func Self() *Worker { return &Worker{Goroutine: goid.Current()} }

// Join adds a member, which may call Run until it leaves.
func (p *Pool) Join() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.members++
}

// Leave removes a member. Queued functions still run.
func (p *Pool) Leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.members--
	if p.mu.members == 0 {
		p.mu.wanted.Broadcast()
	}
}

// Run queues fn for a goroutine of the pool. It does not block, so the caller may hold locks that fn takes.
func (p *Pool) Run(fn func(*Worker)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.queue = append(p.mu.queue, fn)
	active := p.active.Load()
	queued := len(p.mu.queue) - p.mu.head
	if active < p.activeMax && queued > backlog*int(active) {
		p.addWorkerLocked()
	}
}

// addWorkerLocked wakes or starts one more goroutine.
func (p *Pool) addWorkerLocked() {
	p.active.Add(1)
	if p.mu.idle > p.mu.signalled {
		p.mu.signalled++
		p.mu.wanted.Signal()
		return
	}
	go p.work()
}

// MayBlock declares that the function which the worker is running may block, or end its goroutine, from now on. Before
// this call it must not, because other functions may be queued behind it.
func (w *Worker) MayBlock() {
	if w.pool == nil || w.mayBlock {
		return
	}
	w.mayBlock = true
	p := w.pool
	if p.active.Add(-1) > 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// This was the last active goroutine, so another one must take over the queue.
	if p.active.Load() == 0 && p.mu.head < len(p.mu.queue) {
		p.addWorkerLocked()
	}
}

// work is a goroutine of the pool. It holds no lock around fn, which may panic or end the goroutine.
func (p *Pool) work() {
	spawn.GrowStack()
	w := &Worker{Goroutine: goid.Current(), pool: p}
	for fn := p.next(w); fn != nil; fn = p.next(w) {
		fn(w)
	}
}

// next waits for w's next function. It returns nil if w must end.
func (p *Pool) next(w *Worker) func(*Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w.mayBlock {
		w.mayBlock = false
		p.active.Add(1)
	}

	for {
		if fn := p.takeLocked(); fn != nil {
			return fn
		}
		p.active.Add(-1)
		if !p.waitLocked() {
			return nil
		}
	}
}

func (p *Pool) takeLocked() func(*Worker) {
	if p.mu.head == len(p.mu.queue) {
		p.mu.queue = p.mu.queue[:0]
		p.mu.head = 0
		if cap(p.mu.queue) > queueMax {
			p.mu.queue = nil
		}
		return nil
	}
	fn := p.mu.queue[p.mu.head]
	p.mu.queue[p.mu.head] = nil
	p.mu.head++
	return fn
}

// waitLocked waits until the goroutine is signalled. It returns false if the goroutine must end.
func (p *Pool) waitLocked() bool {
	if p.mu.idle >= max(idleMax, int(p.activeMax)) {
		return false
	}
	p.mu.idle++
	for p.mu.signalled == 0 && p.mu.members > 0 {
		p.mu.wanted.Wait()
	}
	p.mu.idle--
	if p.mu.signalled == 0 {
		return false
	}
	p.mu.signalled-- // addWorkerLocked has already counted this goroutine as active
	return true
}
