package server

import "github.com/vivarium-go/vivarium/zk/internal/limits"

// A connection may have an output buffer of outputFreeBytes. For any capacity above that, it must hold a reservation in
// the server's limits.OutputBudget, until the buffer is sent or dropped.
//
// A read first builds its reply, and then reserves (tryReserveLocked). If the budget is short, the reader discards the
// reply, waits (waitForGrant), and repeats the read.
//
// The bytes that waitForGrant reserves are the connection's "grant". The repeated read uses the grant before it asks
// the budget again. output.allowedCap is the capacity that the buffer may have: outputFreeBytes plus its reservation.

const (
	outputFreeBytes  = outputKeepBytesMax // the capacity of a buffer that needs no reservation
	smallReplyBytes  = 4 << 10            // a reply up to this size does not wait for space
	outputChunkBytes = 256 << 10          // a client that has read this much is making progress
)

// tryReserveLocked reserves budget for the growth of the connection's buffer to out. If the budget is short, it returns
// the missing bytes. The caller holds the output lock.
func (c *conn) tryReserveLocked(out []byte) (missing int64) {
	need := int64(cap(out) - c.output.allowedCap)
	if !c.useGrantLocked(need) && !c.front.outputBudget.TryReserve(&c.account, need) {
		return need
	}
	c.output.allowedCap = cap(out)
	return 0
}

// reserveOrCloseLocked reserves budget for a buffer that has grown by output that cannot wait. If the budget is
// exhausted, it disconnects the client.
func (c *conn) reserveOrCloseLocked() {
	need := int64(cap(c.output.buf) - c.output.allowedCap)
	if !c.useGrantLocked(need) && !c.front.outputBudget.ForceReserve(&c.account, need) {
		c.closeLocked(limits.ErrOutputFull)
		return
	}
	c.output.allowedCap = cap(c.output.buf)
}

// useGrantLocked reports whether the bytes that waitForGrant has reserved cover need. It releases the surplus, or the
// whole grant if that is too small.
func (c *conn) useGrantLocked(need int64) bool {
	unused := c.output.grantedBytes
	c.output.grantedBytes = 0
	covered := unused >= need
	if covered {
		unused -= need
	}
	c.front.outputBudget.Release(&c.account, unused)
	return covered
}

// waitForGrant waits until the connection has the budget that a reply lacked. It returns false if the connection
// ends.
func (c *conn) waitForGrant(missing int64) bool {
	if !c.waitForBudget(missing) {
		return false
	}
	c.output.Lock()
	defer c.output.Unlock()
	if c.output.closed {
		c.front.outputBudget.Release(&c.account, missing)
		return false
	}
	c.output.grantedBytes += missing
	return true
}

// releaseGranted releases the bytes that waitForGrant reserved and the repeated read did not use.
func (c *conn) releaseGranted() {
	c.output.Lock()
	defer c.output.Unlock()
	c.front.outputBudget.Release(&c.account, c.output.grantedBytes)
	c.output.grantedBytes = 0
}

// writeLarge writes in chunks, and reports each to the output budget, which disconnects clients without progress.
func (c *conn) writeLarge(out []byte) error {
	for {
		n, err := c.net.Write(out[:min(len(out), outputChunkBytes)])
		if err != nil {
			return err
		}
		out = out[n:]
		c.MarkAlive() // the client's pings may stay unread meanwhile, so its reading keeps the session alive
		c.front.outputBudget.Progress(&c.account, len(out) == 0)
		if len(out) == 0 {
			return nil
		}
	}
}

// outputFullLocked reports whether the client has so much unread output that its requests must wait. While the server's
// budget is tight, any buffer that needs a reservation is too much.
func (c *conn) outputFullLocked() bool {
	return len(c.output.buf) > c.front.pauseBytes() || (cap(c.output.buf) > outputFreeBytes && c.front.outputBudget.Tight.Load())
}

// pauseBytes returns the unread output above which a client's requests wait.
func (f *frontend) pauseBytes() int { return min(outputPauseBytes, f.cfg.OutputBytesMax/4) }

// waitForBudget blocks until it has reserved n bytes, or returns false if the connection ends. It ends the connection
// itself if n exceeds the whole budget.
func (c *conn) waitForBudget(n int64) bool {
	if n > c.front.outputBudget.Max {
		c.close(limits.ErrOutputFull)
		return false
	}
	return c.front.outputBudget.Wait(c.ctx, &c.account, n)
}
