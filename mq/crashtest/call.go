package crashtest

import (
	"fmt"
	"sync/atomic"
	"time"
)

// callTrap lets a fault hit a service in a call of Process.Alive or Process.Call. The test's fakes make these calls
// where the service has effects outside the cluster, such as a write to a database, which no Kafka request shows.
//
// The fault's goroutine arms the trap with await. The service's goroutines report every call to catches, and the chosen
// call is then sent to the fault through caught.
type callTrap struct {
	used      atomic.Bool  // the service has made a call since the last await began, so waiting for one is worthwhile
	countdown atomic.Int64 // positive while the trap is armed; the call that takes it to 0 is caught
	caught    chan *caughtCall
}

// caughtCall is a call that a fault has hit.
type caughtCall struct {
	caller *Process
	name   string
	result chan error // the fault sends the error that Process.Call returns; nil if the call has crashed its process
}

func newCallTrap() *callTrap { return &callTrap{caught: make(chan *caughtCall, 1)} }

// catches counts a call. If it returns true, the caller must send that call to c.caught.
func (c *callTrap) catches() bool {
	chosen := c.countdown.Add(-1) == 0
	c.used.Store(true)
	return chosen
}

// await lets skip calls pass, and returns the next. It returns nil if the service makes no such calls, or not within
// the limit.
func (c *callTrap) await(skip int, limit time.Duration) *caughtCall {
	if !c.used.Swap(false) {
		return nil
	}
	c.countdown.Store(int64(skip) + 1)
	select {
	case call := <-c.caught:
		return call
	case <-time.After(limit):
	}

	if c.countdown.Swap(0) > 0 { // disarmed before a call was chosen
		return nil
	}
	return <-c.caught // the call came at the last moment
}

// String names the caller and the call.
func (c *caughtCall) String() string { return fmt.Sprintf("%s's call of %s", c.caller.Name, c.name) }
