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
	places chan struct{} // a semaphore, with one token for each pending connection
	mu     sync.Mutex
	silent list.List // of the *PendingConn that have presented no login, oldest first
}

// PendingConn is a connection that has not finished its login. The protocol's code calls Origin, may call
// LoginReceived, and must then call Finish and Leave.
type PendingConn struct {
	Socket  net.Conn
	Context context.Context // when it ends the connection is closed, unless the login has finished

	from         *Origin // nil: Origin derives it from the socket
	loginLimiter *loginLimiter
	since        time.Time
	cancel       context.CancelFunc // ends Context
	stopClosing  func() bool        // keeps the end of Context from closing the socket; false if it is too late
	silentEntry  *list.Element      // its entry in loginLimiter.silent
}

// newLoginLimiter gives pending connections a sixteenth of the process's file descriptors, but 16 to 1,024 places.
func newLoginLimiter(limits *LimitLog) *loginLimiter {
	return &loginLimiter{limits: limits, places: make(chan struct{}, min(max(descriptors.Limit()/16, 16), 1024))}
}

// enter waits for a place. If ctx ends first or none comes in time, it closes the connection and returns nil.
func (l *loginLimiter) enter(ctx context.Context, c net.Conn) *PendingConn {
	if !l.takePlace(ctx) {
		_ = c.Close()
		return nil
	}
	p := &PendingConn{Socket: c, loginLimiter: l, since: time.Now()}
	p.Context, p.cancel = context.WithTimeout(ctx, loginTimeout)
	p.stopClosing = context.AfterFunc(p.Context, func() { _ = c.Close() })
	l.mu.Lock()
	defer l.mu.Unlock()
	p.silentEntry = l.silent.PushBack(p)
	return p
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
		case <-time.After(silenceMax / 4): // a connection may have become old enough to evict
		case <-ctx.Done():
		}
	}
	return false
}

func (l *loginLimiter) evictOldest() {
	l.mu.Lock()
	defer l.mu.Unlock()
	oldest := l.silent.Front()
	if oldest == nil {
		return
	}
	if conn := oldest.Value.(*PendingConn); time.Since(conn.since) > silenceMax {
		l.silent.Remove(oldest)
		conn.cancel()
	}
}

// Origin returns where the connection comes from. It first completes the TLS handshake, if there is one.
func (p *PendingConn) Origin() (Origin, error) {
	if p.from != nil {
		return *p.from, nil
	}
	return originOf(p.Context, p.Socket)
}

// LoginReceived notes that the client has presented a login. The connection is then safe from eviction while the login
// is checked.
func (p *PendingConn) LoginReceived() {
	p.loginLimiter.mu.Lock()
	defer p.loginLimiter.mu.Unlock()
	p.loginLimiter.silent.Remove(p.silentEntry)
}

// Finish stops the login's timeout, and reports whether the connection is still open. The connection keeps its place.
func (p *PendingConn) Finish() bool {
	p.LoginReceived()
	open := p.stopClosing()
	p.cancel()
	return open
}

// Leave frees the place. It must be called once, after Finish.
func (p *PendingConn) Leave() { <-p.loginLimiter.places }
