package server

import (
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Replies must keep the order of requests, but a write completes only after a round through the ensemble. So each
// connection queues its pending writes, and the reads that arrived behind them. The reader goroutine appends to the
// queue (enqueue), and the loop removes the head when that write is committed and visible (complete).
//
// Each queued operation holds a slot of frontend.outstanding, which bounds the pending requests of all clients.

// operation is a request in a connection's queue that has no reply yet.
type operation struct {
	next     *operation
	xid      int32
	op       jute.OpCode
	readBody []byte // the body of a read that waits; nil for a write

	bytes     int  // a write's size, or the expected size of a read's reply; queue.backlog adds it up
	large     bool // it also holds a slot of frontend.largeRequests
	arrivedAt time.Duration
}

// abandonQueue drops the queued operations and wakes their waiters. It runs when ctx ends, since the reader itself may
// be waiting. It is idempotent.
func (c *conn) abandonQueue() {
	c.queue.Lock()
	defer c.queue.Unlock()
	c.queue.closed = true
	for op := c.queue.head; op != nil; op = op.next {
		c.front.releaseSlots(op)
	}
	c.queue.head = nil
	c.queue.tail = nil
	c.queue.idle.Broadcast()
}

// enqueue appends an operation to the queue, or returns false if the connection has ended. The caller has acquired a
// slot of frontend.outstanding.
func (c *conn) enqueue(op *operation) bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	return c.enqueueLocked(op)
}

func (c *conn) enqueueLocked(op *operation) bool {
	if c.queue.closed {
		c.front.releaseSlots(op)
		return false
	}
	if c.queue.tail == nil {
		c.queue.head = op
	} else {
		c.queue.tail.next = op
	}
	c.queue.tail = op
	c.queue.backlog.add(op)
	return true
}

// idle reports whether all earlier requests have their replies.
func (c *conn) idle() bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	return c.queue.head == nil
}

// waitIdle waits until all earlier requests have their replies. It returns false if the connection ends first.
func (c *conn) waitIdle() bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	if c.queue.head != nil {
		stopPings := c.simulatePings()
		defer stopPings()
	}
	for c.queue.head != nil && !c.queue.closed {
		c.queue.idle.Wait()
	}
	return !c.queue.closed
}

// simulatePings acts as if the client's pings were read, until stop is called. The reader calls it while it waits for
// the ensemble, as on a stalled disk. Otherwise the client would give the connection up, and its session would expire.
func (c *conn) simulatePings() (stop func()) {
	var stopped atomic.Bool
	var timer atomic.Pointer[time.Timer]
	var ping func()
	scheduleNext := func() { timer.Store(time.AfterFunc(max(c.timeout/6, time.Millisecond), ping)) }
	ping = func() {
		if stopped.Load() || c.ended() {
			return
		}
		c.ping(new(jute.Reader)) // responds as to a real ping, which has no body
		c.flush(viaWriter)
		scheduleNext()
	}
	scheduleNext()
	return func() {
		stopped.Store(true)
		timer.Load().Stop()
	}
}

// readWaitsBehind reports whether the next request after op is a read.
func (c *conn) readWaitsBehind(op *operation) bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	return op.next != nil && op.next.readBody != nil
}

// complete sends the reply of the oldest operation, a write, and then serves the reads that waited for it.
func (c *conn) complete(op *operation, frame []byte, now time.Duration) {
	c.queue.Lock()
	defer c.queue.Unlock()
	if c.queue.head != op {
		return // the connection has ended
	}
	lastReply := op.op == jute.OpCloseSession && op.next == nil
	c.appendReply(frame, lastReply)
	c.popLocked() // after the reply: Shutdown waits for the slot, then ends the output
	c.observeLatency(op, now)
	for c.queue.head != nil && c.queue.head.readBody != nil {
		next := c.queue.head
		c.serveQueued(next)
		c.popLocked()
		c.observeLatency(next, now)
	}
	if op.op == jute.OpCloseSession {
		c.finishOutput()
	}
}

func (c *conn) popLocked() {
	c.front.releaseSlots(c.queue.head)
	c.queue.backlog.remove(c.queue.head)
	c.queue.head = c.queue.head.next
	if c.queue.head == nil {
		c.queue.tail = nil
		c.queue.idle.Broadcast()
	}
}

// releaseSlots releases an operation's slots.
func (f *frontend) releaseSlots(op *operation) {
	f.outstanding.Release()
	if op.large {
		f.largeRequests.Release()
	}
}
