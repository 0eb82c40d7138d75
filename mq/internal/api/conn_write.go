package api

import "slices"

// Handlers finish in any order and on any goroutine, but Kafka's clients expect responses in the order of their
// requests. So the connection's reader appends each request to a queue, as a call, and finish marks the call as done
// when its response is encoded. One goroutine at a time writes the done calls at the head of the queue. Which one
// depends on the call that has just finished:
//
//   - An inline call finishes on the reader or on a poller, which may block on the socket, and so writes at once
//     (flushLocked).
//   - An eager call's handler must not block, but wants to save the cost of waking another goroutine. If its response
//     is small and the only one, it writes as much as the socket takes (writeNowLocked).
//   - Any other call wakes the connection's writer goroutine (write).
//
// A draining connection reads no more requests, and the writer closes it after its last response.

const (
	// coalesceBytes is the size up to which responses are written together.
	coalesceBytes = 16 << 10
	// unsentBytesMax is how many response bytes may wait to be written before the server stops reading the connection.
	unsentBytesMax = 8 << 20
)

// finish marks a call's response as complete. Unless an earlier response is pending, finish writes the response or
// wakes the writer.
func (c *conn) finish(cl *call) {
	if cl.captured != nil { // a test's hook has made the call, and takes the response
		cl.capture()
		return
	}

	c.server.times.add(cl.statsIndex, c.server.uptime()-cl.arrived)
	c.mu.Lock()
	cl.done = true
	if c.mu.closed {
		cl.release()
		c.mu.Unlock()
		return
	}
	c.mu.unsent += len(*cl.buf)
	// Share sessions on one connection may overtake each other. Their calls join the queue only when they are done, in
	// each session's order; until then c.mu.sessionCalls counts them.
	if cl.session != nil {
		c.advanceLocked(cl.session)
	}

	if !c.canWriteLocked() {
		c.mu.Unlock()
		return
	}
	if cl.inline {
		c.flushLocked()
		c.mu.Unlock()
		return
	}

	onlyCall := len(c.mu.queue) == 1 && c.mu.queue[0] == cl
	mayWriteNow := cl.eager && c.nonblocking != nil && onlyCall
	if mayWriteNow && len(*cl.buf) <= coalesceBytes {
		c.writeNowLocked(cl)
	}
	writerHasWork := c.headDoneLocked() || c.mu.draining
	c.mu.Unlock()
	if writerHasWork {
		c.ready.Signal()
	}
}

// headDoneLocked reports whether the oldest call has its response.
func (c *conn) headDoneLocked() bool { return len(c.mu.queue) > 0 && c.mu.queue[0].done }

// canWriteLocked reports whether a response is ready, and no other goroutine is writing.
func (c *conn) canWriteLocked() bool { return !c.mu.writing && c.headDoneLocked() }

// hasCallsLocked reports whether a request has yet to get its response.
func (c *conn) hasCallsLocked() bool { return len(c.mu.queue)+c.mu.sessionCalls > 0 }

// writeNowLocked writes as much of the only queued response as the connection takes without blocking. It leaves the
// rest, and any error, to the writer. It releases the mutex while writing.
func (c *conn) writeNowLocked(cl *call) {
	c.mu.writing = true
	c.mu.queue = c.mu.queue[:0] // or a close meanwhile would release the buffer that is being written
	c.mu.Unlock()
	n, _ := c.nonblocking.WriteNow(*cl.buf)
	c.mu.Lock()
	c.mu.writing = false
	c.mu.unsent -= n
	if n < len(*cl.buf) && !c.mu.closed {
		*cl.buf = slices.Delete(*cl.buf, 0, n)
		c.mu.queue = slices.Insert(c.mu.queue, 0, cl)
		return
	}
	cl.release()
	c.queueShrunk.Broadcast()
}

// write writes the responses that other goroutines completed, until the connection is closed or drained.
func (c *conn) write() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.mu.closed {
		drained := c.mu.draining && !c.hasCallsLocked() && !c.mu.writing
		switch {
		case c.canWriteLocked():
			c.flushLocked()
		case drained:
			c.mu.closed = true
			_ = c.nc.Close()
			c.queueShrunk.Broadcast()
		default:
			c.ready.Wait()
		}
	}
}

// flushLocked writes every response that is ready. It releases the mutex while writing.
func (c *conn) flushLocked() {
	c.mu.writing = true
	for !c.mu.closed && c.headDoneLocked() {
		n := 1
		for n < len(c.mu.queue) && c.mu.queue[n].done {
			n++
		}
		due := append(c.mu.due[:0], c.mu.queue[:n]...)
		c.mu.queue = append(c.mu.queue[:0], c.mu.queue[n:]...)
		for _, cl := range due {
			c.mu.unsent -= len(*cl.buf)
		}
		c.mu.Unlock()
		err := c.send(due)
		clear(due)
		c.mu.Lock()
		c.mu.due = due // only to reuse its memory
		c.queueShrunk.Broadcast()
		if err != nil && !c.mu.closed {
			c.closeLocked()
		}
	}
	c.mu.writing = false
	if c.mu.draining || c.mu.closed {
		c.ready.Broadcast()
	}
}

// send writes responses, small ones together, and releases their buffers.
func (c *conn) send(due []*call) error {
	c.writeSince.Store(max(c.server.ticks.Load(), 1)) // 0 means that no write is in progress
	defer c.writeSince.Store(0)
	for len(due) > 0 {
		first := due[0]
		due = due[1:]
		// A response with regions cannot be copied: those parts of it are sent straight from log files.
		for len(*first.buf) < coalesceBytes && len(due) > 0 && len(due[0].regions) == 0 {
			*first.buf = append(*first.buf, *due[0].buf...)
			due[0].release()
			due = due[1:]
		}
		err := first.writeTo(c.nc)
		first.release()
		if err != nil {
			for _, unsent := range due {
				unsent.release()
			}
			return err
		}
	}
	return nil
}
