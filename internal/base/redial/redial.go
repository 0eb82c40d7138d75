// Package redial keeps connections from waiting for TCP's back-off. While packets are lost, the kernel doubles the
// pause between its retransmissions, up to two minutes, and it does not notice that the network has returned. That
// holds for a connection that has unacknowledged bytes, and for one that is still being made. A new attempt has no
// such history.
package redial

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// Period is how long an attempt to connect may go unanswered before the next one begins.
const Period = time.Second

// Func is the DialContext of a network.
type Func func(ctx context.Context, network, address string) (net.Conn, error)

// Dial connects to a TCP address. While the first attempt is unanswered, it makes a new one every Period, so it
// connects within a Period of the network's return. The first attempt lasts as long as ctx, which serves slow links,
// and only its error is returned. No goroutine outlives the call.
func Dial(ctx context.Context, dial Func, address string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	later := make(chan net.Conn, 1)
	timer := time.AfterFunc(Period, func() {
		conn := repeat(ctx, dial, address)
		cancel()
		later <- conn
	})

	conn, err := dial(ctx, "tcp", address)
	if timer.Stop() { // no further attempt has begun
		return conn, err
	}
	cancel()
	laterConn := <-later
	if laterConn == nil {
		return conn, err
	}
	if err != nil {
		return laterConn, nil
	}
	_ = laterConn.Close() // both attempts have succeeded
	return conn, nil
}

// repeat makes one attempt in each Period until one succeeds. It returns nil if ctx ends first.
func repeat(ctx context.Context, dial Func, address string) net.Conn {
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, Period)
		conn, err := dial(attempt, "tcp", address)
		if err == nil {
			cancel()
			return conn
		}
		<-attempt.Done() // a quick failure waits out its Period
		cancel()
	}
	return nil
}

// Outage finds out why a connection to address is silent, by connecting there once more. If that works, the peer is
// only slow, and Outage returns false. One lost packet, or a link on which every attempt takes long, is no outage
// either. Otherwise it waits for the network's return, gives the silent connection a Period to resume, and returns
// true: a connection that is still silent then waits for a retransmission, and the caller should replace it. Outage
// returns false when ctx ends.
func Outage(ctx context.Context, dial Func, address string) bool {
	tick := time.NewTicker(step)
	defer tick.Stop()
	return outageByTicks(ctx, dial, address, tick.C)
}

// step is the unit in which Outage counts time. A pause of the process, such as a breakpoint, counts as a single step
// however long it is, so it is not mistaken for an outage.
const step = Period / 4

// outageByTicks is Outage with a tick for each step in which the process runs.
func outageByTicks(ctx context.Context, dial Func, address string, ticks <-chan time.Time) bool {
	ctx, cancel := context.WithCancel(ctx)
	var counting sync.WaitGroup
	defer counting.Wait()
	defer cancel()

	var steps atomic.Int64
	counting.Go(func() {
		for {
			select {
			case <-ticks:
				steps.Add(1)
			case <-ctx.Done():
				return
			}
		}
	})

	began := time.Now()
	for !canConnect(ctx, dial, address) {
		if retry.Sleep(ctx, Period/2) != nil {
			return false
		}
	}

	// The count of steps leaves out the time for which this process was paused.
	unreachableFor := min(time.Since(began), time.Duration(steps.Load()+1)*step)
	if unreachableFor < Period*3/2 { // a single lost packet costs one Period
		return false
	}

	// A second connection shows how long a dial usually takes on this link.
	secondBegan := time.Now()
	_ = canConnect(ctx, dial, address)
	linkIsSlow := time.Since(secondBegan) >= unreachableFor/2
	if linkIsSlow {
		return false
	}
	return retry.Sleep(ctx, Period) == nil
}

// canConnect dials address, and closes the connection at once.
func canConnect(ctx context.Context, dial Func, address string) bool {
	conn, err := Dial(ctx, dial, address)
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}

// Probe runs Outage in the background for one connection. Its methods are for one goroutine, and the zero value is
// ready to use.
type Probe struct {
	cancel context.CancelFunc
	ended  context.Context // done once the last probe has ended; nil before the first
	wg     sync.WaitGroup
}

// Start runs Outage, and calls returned if the network was down and has come back. It does nothing while an earlier
// probe is running.
func (p *Probe) Start(ctx context.Context, dial Func, address string, returned func()) {
	if p.ended != nil && p.ended.Err() == nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	p.ended = ctx
	p.cancel = cancel
	p.wg.Go(func() {
		defer cancel()
		if Outage(ctx, dial, address) {
			returned()
		}
	})
}

// Stop ends a running probe, and waits for it.
func (p *Probe) Stop() {
	if p.cancel != nil {
		p.cancel()
		p.wg.Wait()
	}
}
