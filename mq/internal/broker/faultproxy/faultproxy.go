// Package faultproxy injects faults into a real network. Each connection of a host passes through an in-memory link,
// which can be cut or delayed.
package faultproxy

import (
	"context"
	"io"
	"net"

	"github.com/vivarium-go/vivarium/zk"
)

// A proxied connection has three parts. The host uses near, one end of an in-memory link. splice copies between far,
// the other end of that link, and outer, the real connection.

// Outside is the host at the far end of every link.
const Outside = "outside"

// Network is TCP. A cluster on it proxies the connections of each broker.
type Network struct {
	net.Dialer
	net.ListenConfig
	// Links carries the links: a fault between a host and Outside applies to all connections of the host.
	Links *zk.MemoryNetwork
}

// Through returns network with the named host's connections proxied. A nil network means TCP.
func (n *Network) Through(name string, network zk.Network) zk.Network {
	if network == nil {
		network = n
	}
	return &host{name, n.Links, network}
}

type host struct {
	name    string
	links   *zk.MemoryNetwork
	network zk.Network
}

// link returns the two ends of a new in-memory connection. It blocks while the host is cut off.
func (h *host) link(ctx context.Context) (near, far net.Conn, err error) {
	l, err := h.links.Host(Outside).Listen(ctx, "tcp", Outside+":0")
	if err != nil {
		return nil, nil, err
	}
	defer l.Close()
	if near, err = h.links.Host(h.name).DialContext(ctx, "tcp", l.Addr().String()); err != nil {
		return nil, nil, err
	}
	if far, err = l.Accept(); err != nil {
		_ = near.Close()
	}
	return near, far, err
}

// DialContext implements zk.Network.
func (h *host) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	near, far, err := h.link(ctx)
	if err != nil {
		return nil, err
	}
	outer, err := h.network.DialContext(ctx, network, address)
	if err != nil {
		_ = near.Close()
		_ = far.Close()
		return nil, err
	}
	return splice(near, far, outer), nil
}

// Listen implements zk.Network.
func (h *host) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	outer, err := h.network.Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	l := &listener{Listener: outer, host: h}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l, nil
}

type listener struct {
	net.Listener
	host   *host
	ctx    context.Context // ends with Close
	cancel context.CancelFunc
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	outer, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	near, far, err := l.host.link(l.ctx)
	if err != nil {
		_ = outer.Close()
		if l.ctx.Err() != nil {
			err = net.ErrClosed
		}
		return nil, err
	}
	return splice(near, far, outer), nil
}

// Close implements net.Listener.
func (l *listener) Close() error {
	defer l.cancel() // once Accept has failed, the address refuses connections
	return l.Listener.Close()
}

// splice copies between far and outer, on two goroutines that end once a close of either side has crossed the link.
func splice(near, far, outer net.Conn) net.Conn {
	carry := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go carry(far, outer)
	go carry(outer, far)
	return &conn{near, outer}
}

// conn is the host's end, with the addresses of the outer connection.
type conn struct {
	net.Conn
	outer net.Conn
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.outer.LocalAddr() }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.outer.RemoteAddr() }
