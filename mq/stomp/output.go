package stomp

import (
	"errors"
	"os"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// Any goroutine may queue a frame for the client without blocking, and one goroutine writes the queue to the socket. A
// client that does not read is slowed in two ways: a backlog of any frames pauses deliveries, and a backlog of replies
// (all frames but MESSAGE) pauses reading. The writer ends both pauses when it takes the queue.

func (c *conn) reply(f *frame.Frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.replyLocked(f)
}

func (c *conn) replyLocked(f *frame.Frame) {
	c.mu.replyBytes += c.outputLocked(f)
}

// outputLocked queues a frame, and returns its size.
func (c *conn) outputLocked(f *frame.Frame) int {
	before := len(c.mu.out)
	c.mu.out = f.Append(c.mu.out, c.version)
	size := len(c.mu.out) - before
	c.outputMemory.Charge(size)
	wake.Up(c.outputQueued)
	return size
}

// isBacklog reports whether this many bytes of waiting output must pause their source. The limit is lower while memory
// is tight.
func (c *conn) isBacklog(bytes int) bool {
	return bytes >= outputBytes || (bytes >= exchange.SmallBytes && c.outputMemory.Tight())
}

// write writes the output, and heartbeats while there is none, until the connection is done.
func (c *conn) write() {
	var beats <-chan time.Time
	if c.beatOut > 0 {
		ticker := time.NewTicker(c.beatOut / 2)
		defer ticker.Stop()
		beats = ticker.C
	}

	var out []byte
	broken := false // a write has failed, so further output is discarded
	for last := false; !last; {
		beat := false
		select {
		case <-c.outputQueued:
		case <-beats:
			beat = true
		}

		var resume bool
		out, resume, last = c.takeOutput(out)
		if resume && !broken {
			c.session.Resume()
		}
		charged := len(out)
		if beat && len(out) == 0 {
			out = append(out, '\n')
		}
		if !broken {
			if err := c.writeAll(out); err != nil {
				broken = true
				c.stopAfterWriteError(err)
			}
		}

		c.outputMemory.Release(charged)
		if cap(out) > exchange.SmallBytes/2 { // an idle connection keeps both buffers, so they must be small
			out = nil
		}
	}
}

// takeOutput returns the queued output, and reuses spare as the new queue. resume says that paused deliveries may go
// on, and last that no output will follow.
func (c *conn) takeOutput(spare []byte) (out []byte, resume, last bool) {
	defer wake.Up(c.outputTaken)
	c.mu.Lock()
	defer c.mu.Unlock()
	out = c.mu.out
	c.mu.out = spare[:0]
	c.mu.replyBytes = 0
	resume = c.mu.paused && !c.mu.deliveriesEnded
	c.mu.paused = false
	return out, resume, c.mu.outputEnded
}

// writeAll writes out in parts, and gives the client writeTimeout to read each part.
func (c *conn) writeAll(out []byte) error {
	for part := range slices.Chunk(out, outputBytes) {
		c.mu.Lock()
		if !c.mu.outputEnded { // otherwise finish has set the last deadline
			_ = c.socket.SetWriteDeadline(time.Now().Add(writeTimeout)) // if it fails, so does the write
		}
		c.mu.Unlock()
		if _, err := c.socket.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// stopAfterWriteError stops the connection at once if the client does not read. After any other error reading goes on
// for a moment, since the client's last frames may still be unread.
func (c *conn) stopAfterWriteError(err error) {
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		time.AfterFunc(gateway.FarewellTimeout, func() { c.stop(errGone) })
		return
	}
	if c.stopped() == nil { // a stopped connection has a shorter deadline, which is not worth a warning
		c.session.Reached(gateway.UnreadLimit, int(writeTimeout.Seconds()))
	}
	c.stop(fatal(limitExceeded, "the client does not read"))
}
