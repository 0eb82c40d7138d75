package server

import (
	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
)

// The server's event loop and the connection's reader goroutine both produce output, and the loop must never block on a
// client. So output takes three steps:
//
//  1. notify and appendReply only append to output.buf.
//  2. flush writes what the socket takes at once.
//  3. runWriter, the writer goroutine, writes the rest, and may block.
//
// Each write lies between takeLocked and endWriteLocked. Four flags of c.output coordinate the goroutines:
//
//	flag           meaning                                   set by                     cleared by
//	writing        a write is under way; no other may begin  takeLocked                 endWriteLocked
//	partial        flush has left a rest for runWriter       endWriteLocked             takeLocked
//	closeWhenSent  end the connection once buf is sent       appendReply, finishOutput  -
//	closed         all output is discarded                   closeOutputLocked          -
//
// A connection whose output is closed can still read requests. HangUp ends that too: it closes the socket.
//
// A buffer may have a capacity of outputFreeBytes. Anything more is reserved from frontend.outputBudget, which all
// connections share. output.allowedCap is the sum of both, so the reservation is allowedCap-outputFreeBytes.

// notify queues a watch event. Events are never dropped: a client that does not read them is cut off.
func (c *conn) notify(frame []byte) {
	c.output.Lock()
	defer c.output.Unlock()
	if c.output.closed {
		return
	}
	c.output.buf = append(c.output.buf, frame...)
	c.countFrameLocked(len(frame))
	c.enforceLimitsLocked()
}

// appendOutput queues a reply after which the connection stays open.
func (c *conn) appendOutput(frame []byte) { c.appendReply(frame, false) }

// appendReply queues a reply. If last is set, the connection ends after the reply. Both happen under one lock,
// because the client may read the reply and hang up at once.
func (c *conn) appendReply(frame []byte, last bool) {
	c.output.Lock()
	defer c.output.Unlock()
	if c.output.closed {
		return
	}
	c.output.buf = append(c.output.buf, frame...)
	c.countReplyLocked(len(frame))
	c.output.closeWhenSent = c.output.closeWhenSent || last
	c.enforceLimitsLocked()
}

// reply appends a reply with the published zxid, which is the last one that reads can see.
func (c *conn) reply(xid int32, code jute.Code, body jute.Record) {
	c.front.publishMu.RLock()
	defer c.front.publishMu.RUnlock()
	c.replyAt(c.front.tree.Load().Published(), xid, code, body)
}

// replyAt appends a reply with the given zxid. The caller holds publishMu, unless the zxid does not describe data that
// was read.
func (c *conn) replyAt(zxid int64, xid int32, code jute.Code, body jute.Record) {
	header := jute.ReplyHeader{Xid: xid, Zxid: zxid, Err: code}
	frame := header.Append(jute.BeginFrame(nil))
	if body != nil {
		frame = body.Append(frame)
	}
	c.appendOutput(jute.EndFrame(frame, 0))
}

// enforceLimitsLocked enforces the output limits after an append to buf. It sends nothing; flush does.
func (c *conn) enforceLimitsLocked() {
	// The largest reply to a read does not count, so that one large result does not make a client look slow.
	if len(c.output.buf)-c.output.largestReadReply > c.front.cfg.OutputBytesMax {
		c.closeLocked(errSlowClient)
	}
	if cap(c.output.buf) > c.output.allowedCap {
		c.reserveOrCloseLocked()
	}
}

// waitForDrain blocks the reader goroutine while the client has too much unread output.
func (c *conn) waitForDrain() {
	c.output.Lock()
	defer c.output.Unlock()
	for c.outputFullLocked() && !c.output.closed {
		c.output.cond.Wait()
	}
}

// writesWithoutSyscall reports whether writing to the connection needs no system call; see nowait.New.
func (c *conn) writesWithoutSyscall() bool {
	c.output.Lock()
	defer c.output.Unlock()
	return c.output.noSyscall
}

// The arguments of flush.
const (
	writeInline = true
	viaWriter   = false
)

// flush starts sending the queued output, without blocking. A goroutine that adds output must call flush when it has no
// more to add, and before it blocks.
//
// If inline is set, or a write needs no system call, the caller itself writes what the connection accepts at once. The
// writer goroutine sends everything else. A busy caller passes viaWriter, so that system calls run in parallel with it.
func (c *conn) flush(inline bool) {
	c.output.Lock()
	defer c.output.Unlock()
	o := &c.output
	if len(o.buf) == 0 || o.writing {
		return // nothing to write, or the current writer will do it
	}
	holdsBudget := o.allowedCap > outputFreeBytes // only the writer goroutine releases a reservation
	canWriteNow := o.direct != nil                // not every kind of connection has a non-blocking write
	callerMayWrite := inline || o.noSyscall
	needsWriter := !canWriteNow || !callerMayWrite || holdsBudget
	ending := o.closeWhenSent || o.closed
	if needsWriter || o.partial || ending {
		o.cond.Broadcast() // wakes the writer goroutine
		return
	}

	out, _ := c.takeLocked()
	o.Unlock()
	n, err := o.direct.WriteNow(out)
	o.Lock()
	if err != nil {
		n = 0 // the writer goroutine will get the error again
	}
	c.endWriteLocked(out, n)
}

// takeLocked removes all output, and returns it with the bytes that it holds of frontend.outputBudget. The caller is
// the only writer until it calls endWriteLocked.
func (c *conn) takeLocked() (out []byte, reserved int64) {
	o := &c.output
	out, reserved = o.buf, int64(o.allowedCap-outputFreeBytes)
	o.buf = o.spare // the emptied buffer of an earlier write, or nil
	o.spare = nil
	o.allowedCap = outputFreeBytes
	o.writing = true
	o.partial = false
	o.largestReadReply = 0
	return out, reserved
}

// endWriteLocked completes a write of the first n bytes of out, and queues the rest again.
func (c *conn) endWriteLocked(out []byte, n int) {
	o := &c.output
	o.writing = false
	if n < len(out) && !o.closed {
		o.buf = append(out[n:], o.buf...)
		o.partial = true
		c.enforceLimitsLocked()
	} else if cap(out) <= outputKeepBytesMax {
		o.spare = out[:0]
	}
	if len(o.buf) > 0 || o.closeWhenSent {
		o.cond.Broadcast()
	}
}

// runWriter is the writer goroutine. It sends the queued output in batches.
func (c *conn) runWriter() {
	c.output.Lock()
	c.output.direct, c.output.noSyscall = nowait.New(c.net)
	c.output.Unlock()
	var deadline limits.WriteDeadline
	for {
		out, reserved, ok := c.takeOutput()
		if !ok {
			return
		}
		err := c.writeAll(out, reserved, &deadline)
		if nowait.HungUp(err) {
			c.onClientHangUp(err)
			return
		}
		if err != nil {
			c.close(err)
			return
		}
		c.output.Lock()
		c.endWriteLocked(out, len(out))
		c.output.Unlock()
	}
}

// takeOutput waits until there is output and no flush is writing, and then calls takeLocked. ok is false once the
// output is closed.
func (c *conn) takeOutput() (out []byte, reserved int64, ok bool) {
	c.output.Lock()
	defer c.output.Unlock()
	o := &c.output
	mustWait := func() bool { return o.writing || (len(o.buf) == 0 && !o.closeWhenSent) }
	for !o.closed && mustWait() {
		o.cond.Wait()
		o.Unlock()
		nowait.Gather() // lets runnable goroutines add output, so that one write carries more
		o.Lock()
	}
	if o.closed {
		return nil, 0, false
	}
	if len(o.buf) == 0 { // the wait has ended by closeWhenSent, and everything is sent
		c.closeLocked(errSessionClosed)
		return nil, 0, false
	}
	out, reserved = c.takeLocked()
	o.cond.Broadcast() // the reader may be waiting for the buffer to drain
	return out, reserved, true
}

// writeAll writes out, waiting for the client, and then releases the reserved bytes of the output budget.
func (c *conn) writeAll(out []byte, reserved int64, deadline *limits.WriteDeadline) error {
	defer c.front.outputBudget.Release(&c.account, reserved)
	if err := deadline.Extend(c.net, clientWriteTimeout); err != nil {
		return err
	}
	if reserved > 0 {
		return c.writeLarge(out) // reports its progress to the budget, which disconnects stalled clients
	}
	_, err := c.net.Write(out)
	return err
}

// finishOutput closes the connection once everything queued is sent.
func (c *conn) finishOutput() {
	c.output.Lock()
	defer c.output.Unlock()
	c.output.closeWhenSent = true
	if c.output.closed { // the client has hung up: no writer is there to end the connection
		c.HangUp(errSessionClosed)
	}
	c.output.cond.Broadcast()
}

// closesAfterOutput reports whether the connection ends once its output is sent.
func (c *conn) closesAfterOutput() bool {
	c.output.Lock()
	defer c.output.Unlock()
	return c.output.closeWhenSent
}

// onClientHangUp closes the output of a client that has hung up. The reader goroutine continues with the remaining
// requests, unless the connection was due to end after its output.
func (c *conn) onClientHangUp(why error) {
	c.output.Lock()
	defer c.output.Unlock()
	c.closeOutputLocked()
	if c.output.closeWhenSent {
		c.HangUp(why)
	}
}

// closeLocked closes the output and the socket, unless the output is closed already.
func (c *conn) closeLocked(why error) {
	if !c.output.closed {
		c.closeOutputLocked()
		c.HangUp(why)
	}
}

// closeOutputLocked ends the output; what is not sent is lost. Idempotent.
func (c *conn) closeOutputLocked() {
	o := &c.output
	o.closed = true
	// Release the buffer's reservation, and grantedBytes, which were reserved for a reply that is not in buf yet.
	c.front.outputBudget.Release(&c.account, int64(o.allowedCap-outputFreeBytes)+o.grantedBytes)
	o.buf = nil
	o.allowedCap = outputFreeBytes
	o.grantedBytes = 0
	o.cond.Broadcast()
}
