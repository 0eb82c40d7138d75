//go:build unix

package nowait

import (
	"net"
	"syscall"
)

// newSocket returns a Conn that calls write(2) once, and never waits for space in the send buffer. It returns nil if c
// is closed.
func newSocket(c *net.TCPConn) Conn {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil // it is closed
	}
	s := &socket{raw: raw}
	s.write = func(fd uintptr) bool {
		n, err := syscall.Write(int(fd), s.p)
		if err == syscall.EAGAIN || err == syscall.EINTR {
			return true // nothing was written, and the caller falls back to Write
		}
		s.n = max(n, 0)
		s.err = err
		return true
	}
	return s
}
