package main

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
)

// unixNetwork is a zk.Network and an mq.Network on Unix sockets. Port N of any host is the socket N in dir.
type unixNetwork struct {
	dir      string
	lastPort atomic.Int32 // the last one that was tried for port 0
}

// Listen listens on the socket of an address. For port 0 it takes the next one that is free.
func (n *unixNetwork) Listen(ctx context.Context, _, address string) (net.Listener, error) {
	wanted, err := portOf(address)
	if err != nil {
		return nil, err
	}
	for {
		port := wanted
		if wanted == 0 {
			port = int(n.lastPort.Add(1))
		}
		l, err := new(net.ListenConfig).Listen(ctx, "unix", n.socket(port))
		if err == nil {
			return unixListener{l, port}, nil
		}
		if wanted != 0 || !errors.Is(err, syscall.EADDRINUSE) {
			return nil, err
		}
	}
}

// DialContext connects to the socket of an address.
func (n *unixNetwork) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	port, err := portOf(address)
	if err != nil {
		return nil, err
	}
	c, err := new(net.Dialer).DialContext(ctx, "unix", n.socket(port))
	if errors.Is(err, fs.ErrNotExist) {
		// A closed listener has removed its file. Brokers fail over at once only if the dial is refused.
		return nil, &net.OpError{Op: "dial", Net: "unix", Addr: loopback(port), Err: syscall.ECONNREFUSED}
	}
	if err != nil {
		return nil, err
	}
	return unixConn{Conn: c, local: loopback(0), remote: loopback(port)}, nil
}

func (n *unixNetwork) socket(port int) string { return filepath.Join(n.dir, strconv.Itoa(port)) }

func portOf(address string) (int, error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(port)
}

// loopback returns an address of the form host:port. Servers advertise their own, and judge clients by theirs.
func loopback(port int) net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port} }

type unixListener struct {
	net.Listener
	port int
}

// Addr returns the address that others dial.
func (l unixListener) Addr() net.Addr { return loopback(l.port) }

// Accept waits for a connection.
func (l unixListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return unixConn{Conn: c, local: l.Addr(), remote: loopback(0)}, nil
}

type unixConn struct {
	net.Conn
	local, remote net.Addr
}

// LocalAddr returns this end's address.
func (c unixConn) LocalAddr() net.Addr { return c.local }

// RemoteAddr returns the other end's address.
func (c unixConn) RemoteAddr() net.Addr { return c.remote }
