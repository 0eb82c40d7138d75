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
		switch err {
		case nil:
			s.n = n
		case syscall.EAGAIN, syscall.EINTR: // the buffer is full, or a Write will retry
		default:
			s.err = err
		}
		return true
	}
	return s
}
