package nowait

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"syscall"

	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/internal/base/workers"
)

// Conn is a connection that can write without waiting.
type Conn interface {
	// WriteNow writes as much of p as fits in the send buffer. A short write is not an error: a Write of the rest waits
	// for space or reports the error.
	WriteNow(p []byte) (n int, err error)
}

// Reader is an in-memory connection that can be read by callbacks, without a goroutine of its own. That costs less than
// half as much when many connections each have little to read.
type Reader interface {
	// ReadOr is like Read, but instead of blocking it returns 0 and nil, and arranges one call of resume when a retry
	// may succeed. Only one goroutine may read at a time.
	ReadOr(p []byte, resume func(*workers.Worker)) (n int, err error)
}

// New returns c as a Conn if it is an in-memory or a TCP connection, and nil if it can only block, as with TLS. cheap
// is true in memory, where a write costs less than waking a goroutine. Only one goroutine may write at a time, whether
// to the Conn or to c.
func New(c net.Conn) (w Conn, cheap bool) {
	switch c := c.(type) {
	case Conn:
		return c, true
	case *net.TCPConn:
		return newSocket(c), false
	}
	return nil, false
}

// socket is a connection of the operating system, which never blocks in write(2).
type socket struct {
	raw   syscall.RawConn
	write func(fd uintptr) (done bool) // allocated once

	// These are the argument and the results of write.
	p   []byte
	n   int
	err error
}

func (s *socket) WriteNow(p []byte) (int, error) {
	s.p = p
	s.n = 0
	s.err = nil
	err := s.raw.Write(s.write)
	s.p = nil
	if errors.Is(err, os.ErrDeadlineExceeded) { // the deadline is left from the last Write, and the next sets its own
		return s.n, nil
	}
	if err != nil {
		return s.n, err
	}
	return s.n, s.err
}

// Gather yields the processor. A consumer calls it between waking up and taking its queue, so that runnable goroutines
// can add to the batch. A batch costs little more than one item, and the first item is delayed only while the others
// are queued.
func Gather() { runtime.Gosched() }

// HungUp reports whether a connection's error means that the peer has closed it. A server still executes the requests
// that it has read: the C client closes its session, and with it its ephemerals, without waiting for the response.
func HungUp(err error) bool {
	return errors.Is(err, io.EOF) || syserr.HungUp.Has(err)
}
