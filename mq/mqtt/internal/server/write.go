package server

import (
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A write can block on a slow client, so the producer's callbacks and the feed, which reads the messages from Kafka,
// only queue output. An idle client should cost no second goroutine, so the writer runs only while there is output.
//
// Invariant: output that depends on a change of a stored session is written only after that session is saved.
//  1. flushLocked starts the writing goroutine, unless it is running.
//  2. collectLocked moves replies and messages from the session into a buffer.
//  3. write saves the session if the output needs that, writes the buffer, and repeats until nothing is left.
//  4. If the connection has been stopped, write sends the DISCONNECT and closes the socket.
//
// Four flags in c.mu steer the writer:
//
//	writing  the goroutine runs, so no second one starts
//	behind   the client's queue was full, so the feed passes it over; write asks to catch up when the queue is empty
//	broken   a write or a save has failed, so further output is discarded
//	stopped  the connection is ending, so no more messages are collected

var buffers = sync.Pool{New: func() any { return new([]byte) }}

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
	if replies := c.mu.session.SendableReplies(); len(replies) > 0 && socketIdle && c.nowait != nil {
		written, _ := c.nowait.WriteNow(replies) // the writing goroutine meets the error again
		c.mu.session.DropReplies(written)
		c.recountQueueLocked()
	}
	if !c.mu.session.Idle() {
		c.flushLocked()
	}
}

func (c *conn) startWriterLocked() {
	if !c.mu.writing {
		c.mu.writing = true
		c.writer.Go(c.write)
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
		unsaved := c.mu.session.TakeUnsaved()
		save := unsaved && c.durable                              // only a session that outlasts its connection is stored
		catchUp := c.mu.behind && c.mu.session.QueuedBytes() == 0 // the queue was full, and can now be refilled
		if len(out) == 0 && !save && !catchUp {
			break
		}
		if catchUp {
			c.mu.behind = false
		}
		broken := c.mu.broken
		large := c.mu.queue.pinnedWrite // a message whose payload must follow out, or nil
		c.mu.Unlock()

		if catchUp {
			c.b.feed.catchUp(c)
		}
		if !broken {
			err := c.saveAndWrite(save, out, large)
			broken = err != nil
		}

		c.mu.Lock()
		c.mu.broken = broken
		c.b.queues.pin(&c.mu.queue.pinnedWrite, nil) // unpins large
	}

	stopped := c.mu.stopped
	inputLeft := c.mu.inputLeft
	disconnectPacket := c.mu.disconnectPacket
	c.mu.writing = stopped // stays set after a stop, so that no further writer starts
	c.mu.Unlock()
	buffers.Put(buffer)
	if stopped {
		c.close(disconnectPacket, inputLeft)
	}
}

// saveAndWrite saves the session if the output depends on that, and then writes the output. A failure of either stops
// the connection.
func (c *conn) saveAndWrite(mustSave bool, out []byte, large *session.Message) error {
	if mustSave {
		if err := c.save(c.ctx); err != nil { // save itself stops the connection
			return err
		}
	}
	if len(out) == 0 {
		return nil
	}

	if err := c.writeOut(out, large); err != nil {
		// Reading goes on for a moment, since a DISCONNECT that withdraws the will may have come.
		time.AfterFunc(gateway.FarewellTimeout, func() { c.stop(err) })
		return err
	}
	return nil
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
		c.mu.queue.stalled = 0 // the client is reading, however slowly
		c.mu.Unlock()
	}
	return nil
}

// close sends the DISCONNECT, if there is one, and closes the socket. With inputLeft it lingers first, because closing
// a socket with unread input resets the connection, and the client could lose the DISCONNECT.
func (c *conn) close(disconnectPacket []byte, inputLeft bool) {
	defer gateway.HangUp(c.socket)
	if disconnectPacket == nil {
		return
	}
	if _, err := c.socket.Write(disconnectPacket); err == nil && inputLeft {
		gateway.Linger(c.socket)
	}
}

// collectLocked appends the replies to out, and as many messages as the client may get. It does not copy a large
// payload: it pins that message in queue.pinnedWrite, where the memory accounting still counts it, and returns. It
// releases the mutex while it calls Authorize or looks up retained messages.
func (c *conn) collectLocked(out []byte) []byte {
	s := c.mu.session
	now := c.b.dates.now()
	bytesMax := c.b.queues.pressure().writeBytes()
	if s.ReplyBytes() >= smallBytes { // the reader may have paused until these replies are taken
		wake.Up(c.wakeReader)
	}

	var sent, skipped int64
	var checked *session.Message // the last message about which Authorize was asked
	allowed := true              // its decision
	// Each round begins with Drain, which appends the replies.
	for out = s.Drain(out); len(out) < bytesMax && !c.mu.stopped && !c.mu.broken; out = s.Drain(out) {
		if sub := s.RetainedDue(); sub != nil {
			c.supplyLocked(sub)
			continue
		}
		d := s.Next()
		if d == nil {
			break
		}
		m := d.Message
		if c.b.cfg.Authorize != nil && checked != m {
			checked = m
			c.mu.Unlock()
			allowed = c.may(Subscribe, m.Topic)
			c.mu.Lock()
			continue // the session may have changed meanwhile, so see whether m is still next
		}

		if !allowed {
			s.Skip()
			skipped++
			continue
		}

		var ok bool
		out, ok = s.Send(out, d, now) // appends the PUBLISH without its payload
		if !ok {                      // the message has expired, or is too large for the client
			skipped++
			continue
		}
		sent++
		if m.Size > bytesMax {
			c.b.queues.pin(&c.mu.queue.pinnedWrite, m)
			break
		}
		out = append(out, m.Payload...)
	}

	c.countCollectedLocked(out, sent, skipped)
	return out
}

// supplyLocked gives the session the retained messages of a subscription. It releases the mutex meanwhile.
func (c *conn) supplyLocked(sub *session.Subscription) {
	overtaken := c.mu.session.TakeOvertaken()
	c.mu.Unlock()
	if overtaken { // the client has had a retained publication that the gateway's retained messages may still lack
		c.b.retained.sync(c.ctx)
	}
	matches := c.b.retained.matching(sub.Filter)
	c.mu.Lock()
	c.mu.session.Supply(sub, matches)
}

// countCollectedLocked updates the memory accounting and the metrics for the output that collectLocked has taken.
func (c *conn) countCollectedLocked(out []byte, sent, skipped int64) {
	c.mu.queue.bufferBytes = 0
	if len(out) > 0 {
		c.mu.queue.bufferBytes = cap(out)
	}
	c.recountQueueLocked()
	if sent+skipped > 0 && !c.mu.stopped {
		c.mu.queue.stalled = 0
		c.wakeSharesLocked() // shared subscriptions may now have space for a message
	}
	c.b.g.counts.delivered.Add(sent)
	c.b.g.counts.skipped.Add(skipped)
}
