package server

import (
	"context"
	"sync"
)

// gate is a flag that goroutines can wait for, and that can be cleared again. The gate is open while the flag is set.
type gate struct {
	mu     sync.Mutex
	opened chan struct{} // closed while the gate is open
	open   bool
}

func (g *gate) init() { g.opened = make(chan struct{}) }

func (g *gate) set(open bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case open && !g.open:
		close(g.opened)
	case !open && g.open:
		g.opened = make(chan struct{})
	}
	g.open = open
}

func (g *gate) isSet() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.open
}

// channel returns a channel that is closed while the gate is open.
func (g *gate) channel() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.opened
}

func (g *gate) wait(ctx context.Context) error {
	select {
	case <-g.channel():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
