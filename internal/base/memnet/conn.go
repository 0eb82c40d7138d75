package memnet

import (
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/workers"
)

// conn is one end of a connection. It reads from in and writes to out; its peer
// has them the other way round.
type conn struct {
	net                   *Network
	peer                  *conn
	in, out               *halfConn
	local, remote         Addr
	localHost, remoteHost string // the hosts whose faults apply, which may differ from the names in the addresses

	closing sync.Mutex
	closed  bool
	aborts  bool // see SetLinger
}

var (
	_ nowait.Conn                     = (*conn)(nil)
	_ nowait.Reader                   = (*conn)(nil)
	_ interface{ CloseWrite() error } = (*conn)(nil)
)

func (c *conn) Read(p []byte) (int, error) { return c.ReadOr(p, nil) }

// ReadOr implements nowait.Reader. If resume is not nil, a read that would block returns 0 and nil instead, and resume
// is called once when a retry may succeed.
func (c *conn) ReadOr(p []byte, resume func(*workers.Worker)) (int, error) {
	n, err := c.in.read(p, resume)
	if err != nil && err != io.EOF {
		err = opError("read", "tcp", c.remote, err)
	}
	return n, err
}

// Write is atomic with respect to other writers, and does not retain p.
func (c *conn) Write(p []byte) (int, error) {
	n, err := c.out.write(p)
	if err != nil {
		err = opError("write", "tcp", c.remote, err)
	}
	return n, err
}

// WriteNow writes as much as fits in the buffer, without blocking. Where Write would fail it writes nothing, and leaves
// the error to the next Write.
func (c *conn) WriteNow(p []byte) (int, error) { return c.out.writeNow(p), nil }

// Close lets the peer read what was written, then io.EOF.
func (c *conn) Close() error {
	c.closing.Lock()
	if c.closed {
		c.closing.Unlock()
		return opError("close", "tcp", c.remote, net.ErrClosed)
	}
	c.closed = true
	aborts := c.aborts
	c.closing.Unlock()
	if aborts {
		c.out.reset(syscall.ECONNRESET)
	}
	c.out.closeWriter()
	c.in.closeReader()
	if c.peer.isClosed() {
		c.net.forget(c)
	}
	return nil
}

// SetLinger with 0 makes Close discard what the peer has not read, and reset the stream, as it does in TCP.
func (c *conn) SetLinger(seconds int) error {
	c.closing.Lock()
	defer c.closing.Unlock()
	c.aborts = seconds == 0
	return nil
}

// CloseWrite ends the stream to the peer; reading goes on.
func (c *conn) CloseWrite() error {
	c.out.closeWriter()
	return nil
}

func (c *conn) isClosed() bool {
	c.closing.Lock()
	defer c.closing.Unlock()
	return c.closed
}

// reset breaks both directions at once.
func (c *conn) reset() {
	c.in.reset(syscall.ECONNRESET)
	c.out.reset(syscall.ECONNRESET)
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	if c.isClosed() {
		return opError("set", "tcp", c.remote, net.ErrClosed)
	}
	c.in.readDeadline.set(t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	if c.isClosed() {
		return opError("set", "tcp", c.remote, net.ErrClosed)
	}
	c.out.writeDeadline.set(t)
	return nil
}
