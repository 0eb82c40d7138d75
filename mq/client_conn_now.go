package mq

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/nowait"
)

// promptConn is a connection with one user, whose requests are few and waited for.
type promptConn struct {
	*clientConn
	now nowait.Conn // nil if the connection can only wait
}

func newPromptConn(c *clientConn) *promptConn {
	now, _ := nowait.New(c.conn)
	return &promptConn{c, now}
}

// sendNow is send for a request with an answer. The caller writes as much of it as the connection takes without waiting, which saves a goroutine.
func (c *promptConn) sendNow(f *frame, expected, timeout time.Duration, done func([]byte, error)) error {
	c.mu.Lock()
	if c.now == nil || c.mu.flushing || c.mu.err != nil || !c.mu.renewAt.IsZero() || len(f.b) > coalesceBytes {
		c.mu.Unlock()
		return c.send(f, expected, timeout, done)
	}
	defer c.mu.Unlock()
	binary.BigEndian.PutUint32(f.b, uint32(len(f.b)-frameHeaderBytes))
	c.mu.flushing = true
	c.enqueueLocked(sending{f, expected, timeout, done}, time.Now())
	n, _ := c.now.WriteNow(f.b)
	if f.b = slices.Delete(f.b, 0, n); len(f.b) > 0 { // flush writes the rest, or meets the error
		c.wg.Add(1)
		go c.flush()
		return nil
	}
	c.mu.out, c.mu.flushing = slices.Delete(c.mu.out, 0, 1), false
	f.release()
	return nil
}
