package partition

import "sync"

// ioMutex is a mutex that may be held across I/O. Its waiters block on a sync.Cond, which testing/synctest counts as
// durably blocked. The zero value is unlocked.
type ioMutex struct {
	mu   sync.Mutex
	cond *sync.Cond // created by the first waiter
	busy bool
}

func (g *ioMutex) lock() {
	g.mu.Lock()
	for g.busy {
		if g.cond == nil {
			g.cond = sync.NewCond(&g.mu)
		}
		g.cond.Wait()
	}
	g.busy = true
	g.mu.Unlock()
}

func (g *ioMutex) tryLock() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	free := !g.busy
	g.busy = true
	return free
}

func (g *ioMutex) unlock() {
	g.mu.Lock()
	g.busy = false
	if g.cond != nil {
		g.cond.Signal()
	}
	g.mu.Unlock()
}
