package mqtt

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// This file admits connections, and knows nothing of their protocol.

const (
	// loginTimeout is how long a new connection has for its TLS handshake and its login.
	loginTimeout = 10 * time.Second
	// silenceMax is how long a connection that has not presented a login keeps its place while others wait for one.
	silenceMax = time.Second
)

// origin is where a connection comes from.
type origin struct {
	address string
	local   bool // from this machine
	tls     *tls.ConnectionState
}

// originOf completes the TLS handshake of a connection that has one.
func originOf(ctx context.Context, c net.Conn) (origin, error) {
	o := origin{local: isLocal(c.RemoteAddr())}
	if addr := c.RemoteAddr(); addr != nil {
		o.address = addr.String()
	}
	if secure, ok := c.(*tls.Conn); ok {
		if err := secure.HandshakeContext(ctx); err != nil {
			return o, err
		}
		o.tls = new(secure.ConnectionState())
	}
	return o, nil
}

// originOfRequest returns the origin of a connection that an HTTP request has opened. A request that a proxy has
// forwarded is not from this machine, even if the proxy is. Nor is one that a browser makes for a page from elsewhere.
// Comparing Origin with Host would not tell that, since any site can point its own name at loopback.
func originOfRequest(r *http.Request) origin {
	forwarded := r.Header.Get("Forwarded") != "" || r.Header.Get("X-Forwarded-For") != "" || r.Header.Get("X-Real-Ip") != ""
	if page := r.Header.Get("Origin"); page != "" {
		u, err := url.Parse(page)
		forwarded = forwarded || err != nil || !isLoopbackHost(u.Hostname())
	}
	own, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return origin{address: r.RemoteAddr, local: !forwarded && (isLoopback(r.RemoteAddr) || isPrivate(own)), tls: r.TLS}
}

// isLocal reports whether only this machine can have or reach an address.
func isLocal(addr net.Addr) bool {
	return addr != nil && (isPrivate(addr) || isLoopback(addr.String()))
}

// isPrivate reports whether an address belongs to a network that never leaves this machine.
func isPrivate(addr net.Addr) bool {
	switch addr.(type) {
	case nil:
		return false
	case memnet.Addr, *net.UnixAddr:
		return true
	}
	return addr.Network() == "pipe"
}

func isLoopback(hostPort string) bool {
	addr, err := netip.ParseAddrPort(hostPort)
	return err == nil && addr.Addr().IsLoopback()
}

func isLoopbackHost(host string) bool {
	return host == "localhost" || isLoopback(net.JoinHostPort(host, "0"))
}

// hangUp closes a connection. TLS first writes an alert, which a peer that does not read would delay by 5 s.
func hangUp(c net.Conn) {
	if secure, ok := c.(*tls.Conn); ok {
		defer time.AfterFunc(farewellTimeout, func() { _ = secure.NetConn().Close() }).Stop()
	}
	_ = c.Close()
}

// accept passes the listener's connections to serve, until the listener is closed or ctx ends. It outlasts other
// errors, such as a lack of descriptors.
func accept(ctx context.Context, l net.Listener, serve func(net.Conn), report func(error)) error {
	for failures := 0; ; {
		c, err := l.Accept()
		if err == nil {
			failures = 0
			serve(c)
			continue
		}
		if errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
			return err
		}
		failures++
		report(err)
		_ = retry.Sleep(ctx, retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}.Delay(failures))
	}
}

// lobby bounds the connections that ConnectionsMax does not count yet: those that have not logged in, or wait for the
// cluster. When it is full, the one that has been silent for longest makes room, so idle ones cannot keep clients out.
type lobby struct {
	places chan struct{}
	mu     sync.Mutex
	silent list.List // of *guest, oldest first
}

// guest is a connection in the lobby.
type guest struct {
	ctx    context.Context // when it ends the connection is closed, unless the login has finished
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
func (l *lobby) enter(ctx context.Context, c net.Conn) *guest {
	if !l.takePlace(ctx) {
		_ = c.Close()
		return nil
	}
	g := &guest{lobby: l, since: time.Now()}
	g.ctx, g.evict = context.WithTimeout(ctx, loginTimeout)
	g.spare = context.AfterFunc(g.ctx, func() { _ = c.Close() })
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
	if oldest := l.silent.Front(); oldest != nil && time.Since(oldest.Value.(*guest).since) > silenceMax {
		l.silent.Remove(oldest).(*guest).evict()
	}
}

// spoke notes that the guest has presented a login. It then keeps its place while the login is checked.
func (g *guest) spoke() {
	g.lobby.mu.Lock()
	defer g.lobby.mu.Unlock()
	g.lobby.silent.Remove(g.silent)
}

// finish ends the time for the login, and reports whether the connection is still open. The guest keeps its place.
func (g *guest) finish() bool {
	g.spoke()
	open := g.spare()
	g.evict()
	return open
}

// leave frees the place.
func (g *guest) leave() { <-g.lobby.places }
