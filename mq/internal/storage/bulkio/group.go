package bulkio

import (
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
)

// inline is how many functions a Group runs on the caller's goroutine before it starts workers.
const inline = 4

// Group runs I/O-bound functions concurrently for one goroutine. The zero value allocates nothing until a worker
// starts.
type Group struct {
	calls   int
	workers *workers
}

type workers struct {
	work chan func()
	left int // workers that may still be started
	wg   sync.WaitGroup
}

// Expect announces up to n calls of Go. If n exceeds inline, even the first functions run on workers. That lets their
// disk syncs be coalesced; one after the other, each sync would wait in vain for others to join it.
func (g *Group) Expect(n int) {
	if n > inline {
		g.calls += inline // uses up the inline calls
	}
}

// Go runs fn, and blocks while too many are running.
func (g *Group) Go(fn func()) {
	g.calls++
	if g.calls <= inline {
		fn()
		return
	}

	if g.workers == nil {
		g.workers = &workers{work: make(chan func()), left: descriptors.Burst()}
	}
	w := g.workers
	select {
	case w.work <- fn: // an idle worker takes it
		return
	default:
	}

	if w.left > 0 {
		w.left--
		w.wg.Go(func() {
			fn()
			for next := range w.work {
				next()
			}
		})
		return
	}
	w.work <- fn
}

// Wait waits for all functions and ends the group.
func (g *Group) Wait() {
	if g.workers != nil {
		close(g.workers.work)
		g.workers.wg.Wait()
	}
}
