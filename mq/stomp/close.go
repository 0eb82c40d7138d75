package stomp

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// A connection ends in up to three stages:
//
//  1. drain, only at the gateway's Shutdown, sets deliveriesEnded. The client can still acknowledge.
//  2. stop, which any goroutine may call, sets stopReason and interrupts the reading goroutine.
//  3. finish runs on that goroutine when reading has ended for any reason. It queues the last frame and sets
//     outputEnded, after which the writing goroutine returns too.

// drain ends the deliveries. It stops the connection when the client has acknowledged its messages, or after
// drainTimeout.
func (c *conn) drain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.deliveriesEnded = true
	c.stopIfDrainedLocked()
	time.AfterFunc(drainTimeout, func() { c.stop(errShutdown) })
}

func (c *conn) stopIfDrainedLocked() {
	if !c.mu.deliveriesEnded {
		return
	}
	for _, s := range c.mu.subscriptions {
		if len(s.unsettled) > 0 {
			return
		}
	}
	c.stopLocked(errShutdown)
}

// stop interrupts the reading. If it is called several times, the client is told the first reason.
func (c *conn) stop(reason error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopLocked(reason)
}

func (c *conn) stopLocked(reason error) {
	if c.mu.stopReason == nil && !c.mu.outputEnded {
		c.mu.stopReason = reason
		c.mu.deliveriesEnded = true
		_ = c.socket.SetReadDeadline(time.Now()) // if it fails, so does the read
		time.AfterFunc(drainTimeout, c.cancel)   // interrupts a frame that is still being handled then
	}
}

// stopped returns the reason of the stop, or nil if there has been none.
func (c *conn) stopped() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.stopReason
}

// finish sends the receipts that are due, requeues the client's unacknowledged messages, and ends the output. last is
// the frame that has ended the connection, or an empty frame.
func (c *conn) finish(last *frame.Frame, reason error) {
	c.mu.Lock()
	c.mu.deliveriesEnded = true
	interruptedByStop := c.ctx.Err() != nil && c.mu.stopReason != nil
	if interruptedByStop {
		reason = c.mu.stopReason
	}
	c.mu.Unlock()

	ctx, cancel := context.WithTimeout(c.g.shell.Context, stepTimeout)
	defer cancel()
	if err := c.flushAndSendReceipts(ctx); err != nil && reason == errDisconnect {
		reason = err // the DISCONNECT gets an ERROR instead of its receipt
	}

	ctx, cancel = context.WithTimeout(c.g.shell.Context, stepTimeout)
	defer cancel()
	c.session.Close(ctx) // requeues the messages
	c.endOutput(last, reason)
}

// endOutput queues the gateway's final frame. That is an ERROR, unless the client has sent DISCONNECT or has gone. Then
// it is the receipt that the client's last frame asks for, if any.
func (c *conn) endOutput(last *frame.Frame, reason error) {
	var errorFrame *frame.Frame
	if reason != errDisconnect && reason != errGone {
		why := failureOf(reason).about(last)
		c.g.counts.failedConnections.Add(1)
		c.g.shell.Log.Info("the STOMP gateway disconnects a client", "address", c.address, "reason", why)
		errorFrame = why.frame()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	id, wantsReceipt := last.Get("receipt")
	if errorFrame != nil {
		c.replyLocked(errorFrame)
	} else if wantsReceipt {
		c.receiptLocked(id)
	}

	timeout := gateway.FarewellTimeout
	if reason == errDisconnect { // the client may have messages to read before its receipt
		timeout = stepTimeout
	}
	_ = c.socket.SetWriteDeadline(time.Now().Add(timeout)) // if it fails, so does the write
	c.mu.outputEnded = true
	wake.Up(c.outputQueued)
}
