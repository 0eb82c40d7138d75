//go:build unix

package descriptors

import (
	"math"
	"net"
	"syscall"
)

// Limit returns the process's current limit on file descriptors.
func Limit() int {
	var r syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return math.MaxInt
	}
	return int(min(uint64(r.Cur), math.MaxInt32))
}

// descriptorNumber returns a connection's descriptor, or 0 if it does not tell. The system gives out the lowest free
// number, so the process had at least that many in use.
func descriptorNumber(c net.Conn) (n int) {
	sc, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { n = int(fd) }) // fails only if the connection is closed
	return n
}
