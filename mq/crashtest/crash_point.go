package crashtest

import (
	"sync/atomic"
	"time"
)

// crashPoint crashes a process of one service at a chosen call of Process.Alive. Those calls are where the service has
// effects outside the cluster, which no request shows.
type crashPoint struct {
	used      atomic.Bool
	countdown atomic.Int64 // the call that takes it to 0 crashes
	crashed   chan *Process
}

// pass counts a call.
func (c *crashPoint) pass(p *Process) {
	c.used.Store(true)
	if c.countdown.Add(-1) == 0 {
		p.kill()
		c.crashed <- p
	}
}

// crashAfter lets skip calls pass, and returns the process that the next has crashed. It returns nil if the service has
// never called Alive, or does not within recoveryTime.
func (c *crashPoint) crashAfter(skip int) *Process {
	if !c.used.Load() {
		return nil
	}
	c.countdown.Store(int64(skip) + 1)
	select {
	case p := <-c.crashed:
		return p
	case <-time.After(recoveryTime):
	}

	if c.countdown.Swap(0) > 0 {
		return nil
	}
	return <-c.crashed // the call came at the last moment
}
