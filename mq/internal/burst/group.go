package burst

import (
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
)

// inline is how many functions a Group runs on the caller's goroutine before it starts others: a few are no burst.
const inline = 4

// Group runs functions that mostly wait, side by side. It belongs to one goroutine. The zero value is ready, and allocates nothing until it starts a worker.
type Group struct {
	calls   int
	workers *workers
}

type workers struct {
	work chan func()
	left int // may still be started
	wg   sync.WaitGroup
}

// Go runs fn, and waits if too many run already.
func (g *Group) Go(fn func()) {
	if g.calls++; g.calls <= inline {
		fn()
		return
	}
	if g.workers == nil {
		g.workers = &workers{work: make(chan func()), left: descriptors.Burst()}
	}
	w := g.workers
	select {
	case w.work <- fn:
		return
	default:
	}
	if w.left > 0 {
		w.left--
		w.wg.Go(func() {
			for ok := true; ok; fn, ok = <-w.work {
				fn()
			}
		})
		return
	}
	w.work <- fn
}

// Wait returns when all functions have. It ends the group.
func (g *Group) Wait() {
	if g.workers != nil {
		close(g.workers.work)
		g.workers.wg.Wait()
	}
}
