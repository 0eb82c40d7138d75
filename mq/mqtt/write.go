package mqtt

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// flushLocked makes sure that the writing goroutine runs, unless the connection is stopped.
func (c *conn) flushLocked() {
	if !c.mu.stopped {
		c.startWriterLocked()
	}
}

// flushRepliesLocked is flushLocked for replies that the client waits for. If the socket takes them without blocking,
// it writes them itself, which costs less than starting a goroutine.
func (c *conn) flushRepliesLocked() {
	socketIdle := !c.mu.writing && !c.mu.stopped && !c.mu.broken
	if replies := c.mu.s.FreeReplies(); len(replies) > 0 && socketIdle && c.nowait != nil {
		written, _ := c.nowait.WriteNow(replies) // the writing goroutine meets the error again
		c.mu.s.DropReplies(written)
		c.countLocked()
	}
	if !c.mu.s.Idle() {
		c.flushLocked()
	}
}

func (c *conn) startWriterLocked() {
	if !c.mu.writing {
		c.mu.writing = true
		c.writing.Go(c.write)
	}
}

// write writes until there is no more output. If the connection is stopped by then, it closes the socket.
func (c *conn) write() {
	buffer := buffers.Get().(*[]byte)
	c.mu.Lock()
	for {
		out := c.collectLocked((*buffer)[:0])
		if cap(out) <= bufferBytesMax {
			*buffer = out
		}
		save, catchUp := c.mu.s.TakeUnsaved() && c.durable, c.mu.behind && c.mu.s.QueuedBytes() == 0
		if len(out) == 0 && !save && !catchUp {
			break
		}
		c.mu.behind = c.mu.behind && !catchUp
		broken, large := c.mu.broken, c.mu.queue.writing
		c.mu.Unlock()

		if catchUp {
			c.b.feed.catchUp(c)
		}
		broken = broken || (save && c.save(c.ctx) != nil)
		if !broken && len(out) > 0 {
			if err := c.writeOut(out, large); err != nil { // reading goes on for a moment, since a DISCONNECT may have come
				broken = true
				time.AfterFunc(gateway.FarewellTimeout, func() { c.stop(err) })
			}
		}

		c.mu.Lock()
		c.mu.broken = broken
		c.b.queues.pin(&c.mu.queue.writing, nil)
	}
	stopped, unread, farewell := c.mu.stopped, c.mu.unread, c.mu.farewell
	c.mu.writing = stopped // no writer follows the last
	c.mu.Unlock()
	buffers.Put(buffer)
	if stopped {
		c.close(farewell, unread)
	}
}

// writeOut writes the result of collectLocked, and then the payload of the large message, which may be nil.
func (c *conn) writeOut(out []byte, large *session.Message) error {
	if len(out) > bufferBytesMax { // a message has very long properties
		if err := c.account.Reserve(len(out)); err != nil {
			return overBudget(err)
		}
		defer c.account.Release(len(out))
	}
	if _, err := c.socket.Write(out); err != nil || large == nil {
		return err
	}

	for part := range slices.Chunk(large.Payload, 2*writeBytes) {
		if _, err := c.socket.Write(part); err != nil {
			return err
		}
		c.mu.Lock()
		c.mu.queue.stalled = 0
		c.mu.Unlock()
	}
	return nil
}

// supplyLocked gives the session the retained messages of a subscription. It releases the mutex meanwhile.
func (c *conn) supplyLocked(sub *session.Subscription) {
	overtaken := c.mu.s.TakeOvertaken()
	c.mu.Unlock()
	if overtaken {
		c.b.retained.sync(c.ctx)
	}
	matches := c.b.retained.matching(sub.Filter)
	c.mu.Lock()
	c.mu.s.Supply(sub, matches)
}

// close sends the farewell, if there is one, and closes the socket.
func (c *conn) close(farewell []byte, unread bool) {
	defer gateway.HangUp(c.socket)
	if farewell == nil {
		return
	}
	if _, err := c.socket.Write(farewell); err == nil && unread {
		gateway.Linger(c.socket)
	}
}

// collectLocked appends the replies, and as many messages as the client may get. It ends before the payload of a large
// message, which it pins. It releases the mutex around what may take long.
func (c *conn) collectLocked(out []byte) []byte {
	s, now := c.mu.s, c.b.dates.now()
	bytesMax := c.b.queues.pressure().writeBytes()
	if s.ReplyBytes() >= smallBytes { // awaitReplies may be waiting
		wake.Up(c.changed)
	}
	var judged *session.Message
	var sent, skipped int64
	allowed := true
	for out = s.Drain(out); len(out) < bytesMax && !c.mu.stopped && !c.mu.broken; out = s.Drain(out) {
		if sub := s.Owed(); sub != nil {
			c.supplyLocked(sub)
			continue
		}
		d := s.Next()
		if d == nil {
			break
		}
		m := d.Message
		if c.b.cfg.Authorize != nil && judged != m {
			judged = m
			c.mu.Unlock()
			allowed = c.may(Subscribe, m.Topic)
			c.mu.Lock()
			continue
		}

		ok := allowed
		if ok {
			out, ok = s.Send(out, d, now)
		} else {
			s.Skip()
		}
		if !ok {
			skipped++
			continue
		}
		sent++
		if m.Size > bytesMax {
			c.b.queues.pin(&c.mu.queue.writing, m)
			break
		}
		out = append(out, m.Payload...)
	}

	c.mu.queue.bufferBytes = 0
	if len(out) > 0 {
		c.mu.queue.bufferBytes = cap(out)
	}
	c.countLocked()
	if sent+skipped > 0 && !c.mu.stopped {
		c.mu.queue.stalled = 0
		c.wakeSharesLocked()
	}
	c.b.g.counts.delivered.Add(sent)
	c.b.g.counts.skipped.Add(skipped)
	return out
}
