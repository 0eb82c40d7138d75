package sendfile

import (
	"io"
	"net"
	"os"
	"syscall"
)

const supported = true

// Send sends up to n bytes of f from offset off, if f is not nil and w is a TCP connection. The caller copies the rest
// itself, which also surfaces any error. The socket refers to the file's pages until the peer has received them, so
// they must never be overwritten.
func Send(w io.Writer, f *os.File, off, n int64) (sent int64) {
	c, ok := w.(*net.TCPConn)
	if !ok || f == nil {
		return 0
	}
	socket, err := c.SyscallConn()
	if err != nil {
		return 0
	}
	file, err := f.SyscallConn()
	if err != nil {
		return 0
	}

	_ = file.Control(func(from uintptr) {
		_ = socket.Write(func(to uintptr) (done bool) {
			for sent < n {
				k, err := syscall.Sendfile(int(to), int(from), &off, int(n-sent))
				if k <= 0 && err != syscall.EINTR {
					return err != syscall.EAGAIN // false waits until the socket is writable, and calls this function again
				}
				sent += int64(max(k, 0))
			}
			return true
		})
	})
	return sent
}
