package nowait

import (
	"errors"
	"io"
	"runtime"
	"syscall"
)

// Gather is called between waking up and taking what there is to do. It lets
// goroutines that are ready to run add to it: a batch costs little more than one,
// and the first of a batch loses the time that the others need to ask.
func Gather() { runtime.Gosched() }

// HungUp says whether an error of a connection means that the other side has closed
// it. What a client had asked for is done all the same: the C client ends its session,
// and with it its ephemerals, without waiting for the answer.
func HungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
