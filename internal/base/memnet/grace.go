package memnet

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// graceTimeout is the least time that Grace allows for a handshake, or for the confirmation of a session's renewal.
const graceTimeout = 30 * time.Second

// Grace keeps a test's ZooKeeper sessions from expiring merely because the machine is overloaded. Tests want short
// session timeouts, so that a fault takes effect quickly. But a busy machine may not run a client's goroutine for that
// long. An in-memory network knows which of the two is the case:
//
//   - While no link has a fault, the Grace "holds". A client with an open connection can be silent only for lack of a
//     processor, so the leader keeps its session alive (Excused), and timeouts are longer (Extend).
//   - While the test has put a fault on any link, the network sets suspended, and the ordinary timeouts apply.
//
// A nil Grace never holds, and that is what clients and servers have outside of tests. It is safe for concurrent use.
type Grace struct {
	suspended atomic.Bool

	mu struct {
		sync.Mutex
		connected map[int64]bool // by session id
	}
}

// GraceOf returns the Grace that is attached to a network, or nil.
func GraceOf(network any) *Grace { return Attached[*Grace](network) }

// Holds reports whether silence is excused at the moment.
func (g *Grace) Holds() bool { return g != nil && !g.suspended.Load() }

// Extend returns the timeout to use for a handshake or a renewal.
func (g *Grace) Extend(timeout time.Duration) time.Duration {
	if g.Holds() {
		return max(timeout, graceTimeout)
	}
	return timeout
}

// Connected records that the client of a session has an open connection.
func (g *Grace) Connected(session int64) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.connected == nil {
		g.mu.connected = map[int64]bool{}
	}
	g.mu.connected[session] = true
}

// Disconnected undoes Connected.
func (g *Grace) Disconnected(session int64) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.mu.connected, session)
}

// Excused yields the sessions that count as alive although they may be silent: all connected ones while the Grace
// holds, and otherwise none.
func (g *Grace) Excused(yield func(session int64) bool) {
	if !g.Holds() {
		return
	}
	g.mu.Lock()
	connected := maps.Clone(g.mu.connected)
	g.mu.Unlock()
	for session := range connected {
		if !yield(session) {
			return
		}
	}
}
