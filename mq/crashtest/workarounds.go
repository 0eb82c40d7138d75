package crashtest

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/goid"
	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
)

// Rounds in virtual time depend on two texts that their owners may change: that of a panic of package synctest, and the
// name of a type of kafka-go. TestCrashedProcessesMayHang pins the first, and TestKafkaGoGroupIsRecognized in
// internal/interop/testkit the second.

// tolerateLeftGoroutines recovers from the panic of a bubble that ends with blocked goroutines. They are no mistake of
// the service: a real crash would have ended them, and a client without a network may wait for ever.
func tolerateLeftGoroutines(t *testing.T) {
	reason := recover()
	if reason == nil {
		return
	}
	if !strings.Contains(fmt.Sprint(reason), "blocked goroutines remain") {
		panic(reason)
	}
	t.Log("crashtest: some goroutines outlive the round, and stay blocked")
}

// A group member of kafka-go sends heartbeats and commits over one connection, and holds a mutex while it waits for a
// response. If a fault holds that response up, the next request waits for the mutex, and virtual time stops for ever.
// kafka-go has no build tag against that. So such a connection takes one request at a time, and breaks if a second one
// finds the first overdue. kafka-go's own timeout would break it a few seconds later.

// overdueAfter exceeds the time that a healthy broker takes to respond.
const overdueAfter = 10 * time.Millisecond

// calledByKafkaGoGroup reports whether a consumer group of kafka-go is on the caller's stack.
func calledByKafkaGoGroup() bool {
	return strings.Contains(stacks.Current().Frames, "kafka-go.(*ConsumerGroup).")
}

// serialConn is a connection on which only one goroutine awaits a response. Writes must not be concurrent.
type serialConn struct {
	net.Conn
	pending atomic.Pointer[pendingRequest]
}

type pendingRequest struct {
	goroutine uint64 // a request may take several writes, all from this one
	sent      time.Time
	responded chan struct{}
}

func (c *serialConn) Write(b []byte) (int, error) {
	goroutine := goid.Current()
	earlier := c.pending.Load()
	anotherWaits := earlier != nil && earlier.goroutine != goroutine
	if anotherWaits && !earlier.await() {
		_ = c.Close() // both requests fail
	}

	n, err := c.Conn.Write(b)
	if err != nil {
		return n, err
	}
	c.pending.Store(&pendingRequest{goroutine: goroutine, sent: time.Now(), responded: make(chan struct{})})
	return n, nil
}

func (c *serialConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if request := c.pending.Load(); request != nil && request.goroutine == goid.Current() {
		c.pending.CompareAndSwap(request, nil)
		close(request.responded)
	}
	return n, err
}

// await reports whether the response comes before it is overdue.
func (r *pendingRequest) await() bool {
	select {
	case <-r.responded:
		return true
	case <-time.After(overdueAfter - time.Since(r.sent)):
		return false
	}
}
