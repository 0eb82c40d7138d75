package gateway

import (
	"container/list"
	"context"
	"net"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
)

const (
	// loginTimeout is how long a new connection has for its TLS handshake and its login.
	loginTimeout = 10 * time.Second
	// silenceMax is how long a connection that has not presented a login keeps its place while others wait for one.
	silenceMax = time.Second
)

// lobby bounds the connections that ConnectionsMax does not count yet: those that have not logged in, or wait for the
// cluster. When it is full, the one that has been silent for longest makes room, so idle ones cannot keep clients out.
type lobby struct {
	places chan struct{}
	mu     sync.Mutex
	silent list.List // of *Guest, oldest first
}

// Guest is a connection in the lobby.
type Guest struct {
	Socket  net.Conn
	Context context.Context // when it ends the connection is closed, unless the login has finished

	from   *Origin // nil if the socket tells it
	lobby  *lobby
	since  time.Time
	evict  context.CancelFunc
	spare  func() bool
	silent *list.Element
}

func newLobby() *lobby {
	return &lobby{places: make(chan struct{}, min(max(descriptors.Limit()/16, 16), 1024))}
}

// enter waits for a place. If ctx ends first or none comes in time, it closes the connection and returns nil.
func (l *lobby) enter(ctx context.Context, c net.Conn) *Guest {
	if !l.takePlace(ctx) {
		_ = c.Close()
		return nil
	}
	g := &Guest{Socket: c, lobby: l, since: time.Now()}
	g.Context, g.evict = context.WithTimeout(ctx, loginTimeout)
	g.spare = context.AfterFunc(g.Context, func() { _ = c.Close() })
	l.mu.Lock()
	defer l.mu.Unlock()
	g.silent = l.silent.PushBack(g)
	return g
}

func (l *lobby) takePlace(ctx context.Context) bool {
	for began := time.Now(); ctx.Err() == nil && time.Since(began) < loginTimeout; {
		if len(l.places) == cap(l.places) {
			l.evictOldest()
		}
		select {
		case l.places <- struct{}{}:
			return true
		case <-time.After(silenceMax / 4):
		case <-ctx.Done():
		}
	}
	return false
}

func (l *lobby) evictOldest() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if oldest := l.silent.Front(); oldest != nil && time.Since(oldest.Value.(*Guest).since) > silenceMax {
		l.silent.Remove(oldest).(*Guest).evict()
	}
}

// Origin returns where the guest comes from. It completes the TLS handshake of a connection that has one.
func (g *Guest) Origin() (Origin, error) {
	if g.from != nil {
		return *g.from, nil
	}
	return originOf(g.Context, g.Socket)
}

// Spoke notes that the guest has presented a login. It then keeps its place while the login is checked.
func (g *Guest) Spoke() {
	g.lobby.mu.Lock()
	defer g.lobby.mu.Unlock()
	g.lobby.silent.Remove(g.silent)
}

// Finish ends the time for the login, and reports whether the connection is still open. The guest keeps its place.
func (g *Guest) Finish() bool {
	g.Spoke()
	open := g.spare()
	g.evict()
	return open
}

// Leave frees the place. It must be called once, after Finish.
func (g *Guest) Leave() { <-g.lobby.places }
