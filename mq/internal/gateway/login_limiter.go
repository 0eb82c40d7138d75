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

// loginLimiter bounds the connections that ConnectionsMax does not count yet, because they have not logged in or wait
// for the cluster. When all places are taken, it evicts the oldest silent connection, so that idle connections cannot
// keep clients out.
type loginLimiter struct {
	limits *LimitLog
	places chan struct{}
	mu     sync.Mutex
	silent list.List // of *PendingConn, oldest first
}

// PendingConn is a connection that has not finished its login.
type PendingConn struct {
	Socket  net.Conn
	Context context.Context // when it ends the connection is closed, unless the login has finished

	from         *Origin // nil if the socket tells it
	loginLimiter *loginLimiter
	since        time.Time
	evict        context.CancelFunc
	stopClosing  func() bool   // keeps the end of Context from closing the socket; false if it is too late
	silentEntry  *list.Element // its entry in loginLimiter.silent
}

func newLoginLimiter(limits *LimitLog) *loginLimiter {
	return &loginLimiter{limits: limits, places: make(chan struct{}, min(max(descriptors.Limit()/16, 16), 1024))}
}

// enter waits for a place. If ctx ends first or none comes in time, it closes the connection and returns nil.
func (l *loginLimiter) enter(ctx context.Context, c net.Conn) *PendingConn {
	if !l.takePlace(ctx) {
		_ = c.Close()
		return nil
	}
	g := &PendingConn{Socket: c, loginLimiter: l, since: time.Now()}
	g.Context, g.evict = context.WithTimeout(ctx, loginTimeout)
	g.stopClosing = context.AfterFunc(g.Context, func() { _ = c.Close() })
	l.mu.Lock()
	defer l.mu.Unlock()
	g.silentEntry = l.silent.PushBack(g)
	return g
}

func (l *loginLimiter) takePlace(ctx context.Context) bool {
	for began := time.Now(); ctx.Err() == nil && time.Since(began) < loginTimeout; {
		select {
		case l.places <- struct{}{}:
			return true
		default:
			l.limits.Reached("connections before their login", cap(l.places), "")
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

func (l *loginLimiter) evictOldest() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if oldest := l.silent.Front(); oldest != nil && time.Since(oldest.Value.(*PendingConn).since) > silenceMax {
		l.silent.Remove(oldest).(*PendingConn).evict()
	}
}

// Origin returns where the connection comes from. It first completes the TLS handshake, if there is one.
func (g *PendingConn) Origin() (Origin, error) {
	if g.from != nil {
		return *g.from, nil
	}
	return originOf(g.Context, g.Socket)
}

// LoginReceived notes that the client has presented a login. The connection is then safe from eviction while the login
// is checked.
func (g *PendingConn) LoginReceived() {
	g.loginLimiter.mu.Lock()
	defer g.loginLimiter.mu.Unlock()
	g.loginLimiter.silent.Remove(g.silentEntry)
}

// Finish stops the login's timeout, and reports whether the connection is still open. The connection keeps its place.
func (g *PendingConn) Finish() bool {
	g.LoginReceived()
	open := g.stopClosing()
	g.evict()
	return open
}

// Leave frees the place. It must be called once, after Finish.
func (g *PendingConn) Leave() { <-g.loginLimiter.places }
