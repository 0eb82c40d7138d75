package nowait

import (
	"errors"
	"io"
	"runtime"
	"syscall"
)

// Gather yields the processor. A consumer calls it between waking up and taking its queue, so that runnable goroutines
// can add to the batch. A batch costs little more than one item, and the first item is delayed only while the others
// are queued.
func Gather() { runtime.Gosched() }

// HungUp reports whether a connection's error means that the peer has closed it. A server still executes the requests
// that it has read: the C client closes its session, and with it its ephemerals, without waiting for the response.
func HungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
