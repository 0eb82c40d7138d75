package mqtt

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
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
// forwarded is not from this machine, even if the proxy is.
func originOfRequest(r *http.Request) origin {
	forwarded := r.Header.Get("Forwarded") != "" || r.Header.Get("X-Forwarded-For") != "" || r.Header.Get("X-Real-Ip") != ""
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

// lobby bounds the connections that have not logged in. When it is full, the one that has been silent for longest makes
// room, so idle connections cannot keep clients out.
type lobby struct {
	places chan struct{}
	mu     sync.Mutex
	silent list.List // of *guest, oldest first
}

// guest is a connection in the lobby.
type guest struct {
	ctx    context.Context // when it ends the connection is closed, unless the guest has left
	lobby  *lobby
	since  time.Time
	evict  context.CancelFunc
	spare  func() bool
	silent *list.Element
}

func newLobby() *lobby {
	return &lobby{places: make(chan struct{}, min(max(descriptors.Limit()/16, 16), 1024))}
}

// enter waits for a place. If ctx ends first, it closes the connection and returns nil.
func (l *lobby) enter(ctx context.Context, c net.Conn) *guest {
	for len(l.places) == cap(l.places) {
		l.evictOldest()
		if retry.Sleep(ctx, time.Millisecond) != nil {
			break
		}
	}
	select {
	case l.places <- struct{}{}:
	case <-ctx.Done():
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

// leave frees the place, and reports whether the connection is still open.
func (g *guest) leave() bool {
	g.spoke()
	open := g.spare()
	g.evict()
	<-g.lobby.places
	return open
}
