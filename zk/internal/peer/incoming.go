package peer

import (
	"net"
	"sync"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// receivers tracks the incoming connections. A connection is anonymous until its handshake identifies the peer. It then
// replaces that peer's older connection, so each peer has at most one.
type receivers struct {
	mu       sync.Mutex
	conns    map[zab.ServerID]net.Conn // the identified connections
	all      map[net.Conn]uint64       // every connection: its arrival number while anonymous, then the constant identified
	arrivals uint64                    // counts the accepted connections
	done     bool                      // the server is stopping
}

// identified is the value in receivers.all of a connection that has completed the handshake.
const identified = 0

// add registers a connection before its handshake, and returns false if the server is stopping. At the limit it closes
// the oldest connection without a handshake, so that unauthenticated connections cannot lock out peers.
func (r *receivers) add(c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.done {
		return false
	}
	if len(r.all) >= receiversMax && !r.dropOldest() {
		return false
	}
	r.arrivals++
	r.all[c] = r.arrivals
	return true
}

// dropOldest closes the oldest connection that has not completed the handshake.
func (r *receivers) dropOldest() bool {
	var oldest net.Conn
	for c, arrival := range r.all {
		if arrival != identified && (oldest == nil || arrival < r.all[oldest]) {
			oldest = c
		}
	}
	if oldest == nil {
		return false
	}
	_ = oldest.Close()
	delete(r.all, oldest)
	return true
}

// identify assigns a connection to its peer, and reports whether it replaces an older one.
func (r *receivers) identify(from zab.ServerID, c net.Conn) (replaced bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.conns[from]
	if old != nil {
		_ = old.Close()
	}
	r.conns[from] = c
	r.all[c] = identified
	return old != nil
}

// remove forgets a connection, and reports whether it was still its peer's current one.
func (r *receivers) remove(from zab.ServerID, c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.all, c)
	if r.conns[from] != c {
		return false
	}
	delete(r.conns, from)
	return true
}

// has reports whether a peer has an identified connection.
func (r *receivers) has(from zab.ServerID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conns[from] != nil
}

func (r *receivers) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done = true
	for c := range r.all {
		_ = c.Close()
	}
}

// drop closes a peer's incoming connection, so that the peer connects again and repeats its handshake.
func (r *receivers) drop(from zab.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.conns[from]; c != nil {
		_ = c.Close()
	}
}
