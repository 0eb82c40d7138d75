// Package spawn counts the goroutines of a part whose callers may still be running when the part closes.
package spawn

import "sync"

// Group is like a sync.WaitGroup that is waited for once, but Go may be called at any time. The zero value is ready.
type Group struct {
	wg sync.WaitGroup

	mu      sync.Mutex
	running int
	closing bool
}

// Go runs fn on a new goroutine. It does nothing once Close has been called and all goroutines have ended. So only the
// group's own goroutines may rely on fn being run.
func (g *Group) Go(fn func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closing && g.running == 0 {
		return
	}
	g.running++
	g.wg.Go(func() {
		defer g.ended()
		fn()
	})
}

func (g *Group) ended() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running--
}

// Close waits for all goroutines, also for those that start meanwhile.
func (g *Group) Close() {
	g.mu.Lock()
	g.closing = true
	g.mu.Unlock()
	g.wg.Wait()
}
