package api

import (
	"container/list"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/tlsconn"
)

const (
	// coalesceBytes: answers up to this size are written together.
	coalesceBytes = 16 << 10
	// unsentBytesMax is how many bytes of answers may wait to be written before the connection is not read any more.
	unsentBytesMax = 8 << 20
)

// conn is one client's connection.
type conn struct {
	// working says that the client has produced or fetched here. It belongs to the reader.
	working bool
	// librdkafka belongs to the reader too; see noteOffsets for both.
	librdkafka  bool
	owesOffsets atomic.Bool

	s        *Server
	nc       net.Conn
	now      nowait.Conn // of nc; nil if that can only wait
	listener string
	remote   string
	host     string // the client's address without its port
	via      *Listener
	// client is set by the reader before any call can read it.
	client acl.Client
	// stranger is its place among the connections that have not authenticated, under the server's mutex; opened is the janitor's round then.
	stranger *list.Element
	opened   int64

	// The fetch sessions of a follower and of a consumer, and what serves a consumer's fetches. They belong to the goroutine that reads.
	session  *fetchSession
	consumer *consumerSession
	fetch    *fetchOp
	// shares is set if share sessions may depend on the connection. It belongs to the goroutine that reads.
	shares *shareWaits
	// relay is set by the first relay request. It belongs to the goroutine that reads.
	relay *relayLink
	// polls takes fetches to the goroutine of startPolls. The goroutine that reads makes it, and closes it when none waits any more.
	polls chan func()

	// The janitor's clocks, in rounds; 0 means not waiting.
	lastFrame, frameSince, writeSince atomic.Int64
	writerUntil                       atomic.Int64 // see HasWriters

	mu struct {
		sync.Mutex
		queue    []*call // in order; the head is the next to be written
		due      []*call // scratch of the goroutine that writes
		unsent   int     // bytes of done calls in queue
		writing  bool
		closed   bool
		draining bool      // no more requests are read
		muted    time.Time // until then a quota keeps requests from being read
	}
	ready *sync.Cond // the head of the queue is done, or the connection is closed
	room  *sync.Cond // the queue has become shorter
}

func newConn(s *Server, nc net.Conn, l *Listener) *conn {
	if l.TLS != nil {
		nc = tlsconn.Server(nc, l.TLS)
	}
	c := &conn{s: s, nc: nc, listener: l.Name, via: l, opened: s.ticks.Load(), remote: nc.RemoteAddr().String()}
	c.now, _ = nowait.New(nc)
	c.host = c.remote
	if host, _, err := net.SplitHostPort(c.remote); err == nil {
		c.host = host
	}
	c.client = acl.Client{Principal: acl.Anonymous, Host: acl.CanonicalHost(c.host)}
	c.ready, c.room = sync.NewCond(&c.mu), sync.NewCond(&c.mu)
	c.lastFrame.Store(s.ticks.Load())
	return c
}

// close breaks the connection. Any goroutine may call it, any number of times.
func (c *conn) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.closed {
		c.closeLocked()
	}
}

// closeLocked is close for who holds the mutex. Answers that wait to be written never will be.
func (c *conn) closeLocked() {
	c.mu.closed = true
	_ = c.nc.Close()
	for _, cl := range c.mu.queue {
		if cl.done {
			cl.release()
		}
	}
	c.mu.queue = nil
	c.ready.Broadcast()
	c.room.Broadcast()
}

// drain has the connection end when everything received has been answered.
func (c *conn) drain() {
	c.mu.Lock()
	c.mu.draining = true
	c.mu.Unlock()
	_ = c.nc.SetReadDeadline(time.Unix(1, 0))
	c.room.Broadcast()
	c.ready.Broadcast()
}

// overdue says why the connection should be closed, if it should, and how much that is worth telling.
func (c *conn) overdue(now, idle, stall int64) (why string, level slog.Level) {
	if t := c.writeSince.Load(); t != 0 && now-t > stall {
		return "an answer was not taken in time", slog.LevelWarn
	}
	if t := c.frameSince.Load(); t != 0 && now-t > stall {
		return "a request did not arrive in time", slog.LevelWarn
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.queue) == 0 && now-c.lastFrame.Load() > idle {
		return "idle", slog.LevelInfo
	}
	if len(c.mu.queue) == 0 && c.owesOffsets.Load() && now-c.lastFrame.Load() > offsetsTicks {
		return "librdkafka may be waiting for a group's former coordinator", slog.LevelInfo
	}
	return "", 0
}

// startPolls starts the goroutine for fetches that were not answered at once, unless it runs. It lasts as long as the connection is
// read: a new one would have to grow its stack each time. Only the goroutine that reads calls it.
func (c *conn) startPolls() {
	if c.polls == nil {
		c.polls = make(chan func())
		c.s.wg.Go(func() {
			for fn := range c.polls {
				fn()
			}
		})
	}
}

// poll has fn called on that goroutine, or on a new one if a client that does not read holds it up. It never blocks.
func (c *conn) poll(fn func()) {
	select {
	case c.polls <- fn:
	default:
		c.s.wg.Go(fn)
	}
}

// finish takes a call's answer. A goroutine of the connection (inline) writes it itself if nothing is before it.
func (c *conn) finish(cl *call, inline bool) {
	c.s.times.add(cl.kind, time.Since(c.s.meter.began)-cl.arrived)
	c.mu.Lock()
	cl.done = true
	if c.mu.closed {
		cl.release()
		c.mu.Unlock()
		return
	}
	c.mu.unsent += len(*cl.buf)
	if c.mu.writing || len(c.mu.queue) == 0 || !c.mu.queue[0].done {
		c.mu.Unlock()
		return
	}
	if !inline {
		if cl.prompt && c.now != nil && len(c.mu.queue) == 1 && len(*cl.buf) <= coalesceBytes {
			c.writeNowLocked(cl)
		}
		more := len(c.mu.queue) > 0 && c.mu.queue[0].done || c.mu.draining
		c.mu.Unlock()
		if more {
			c.ready.Signal()
		}
		return
	}
	c.flushLocked()
	c.mu.Unlock()
}

// writeNowLocked writes as much of the only answer as the connection takes without waiting. The rest, and any error, are left to the
// writer. The mutex is released while writing.
func (c *conn) writeNowLocked(cl *call) {
	c.mu.writing, c.mu.queue = true, c.mu.queue[:0]
	c.mu.Unlock()
	n, _ := c.now.WriteNow(*cl.buf)
	c.mu.Lock()
	c.mu.writing = false
	c.mu.unsent -= n
	if n < len(*cl.buf) && !c.mu.closed {
		*cl.buf = slices.Delete(*cl.buf, 0, n)
		c.mu.queue = slices.Insert(c.mu.queue, 0, cl)
		return
	}
	cl.release()
	c.room.Broadcast()
}

// write writes the answers that other goroutines completed, until the connection is closed or drained.
func (c *conn) write() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		for !c.mu.closed && (c.mu.writing || len(c.mu.queue) == 0 || !c.mu.queue[0].done) {
			if c.mu.draining && len(c.mu.queue) == 0 && !c.mu.writing {
				c.mu.closed = true
				_ = c.nc.Close()
				c.room.Broadcast()
				return
			}
			c.ready.Wait()
		}
		if c.mu.closed {
			return
		}
		c.flushLocked()
	}
}

// flushLocked writes every answer that is due. The mutex is released while writing.
func (c *conn) flushLocked() {
	c.mu.writing = true
	for !c.mu.closed && len(c.mu.queue) > 0 && c.mu.queue[0].done {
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
		c.mu.due = due
		c.room.Broadcast()
		if err != nil && !c.mu.closed {
			c.closeLocked()
		}
	}
	c.mu.writing = false
	if c.mu.draining || c.mu.closed {
		c.ready.Broadcast()
	}
}

// send writes answers, small ones together, and gives their buffers back.
func (c *conn) send(due []*call) error {
	c.writeSince.Store(max(c.s.ticks.Load(), 1))
	defer c.writeSince.Store(0)
	var err error
	for i := 0; i < len(due); i++ {
		first := due[i]
		for len(*first.buf) < coalesceBytes && i+1 < len(due) && len(due[i+1].holes) == 0 {
			*first.buf = append(*first.buf, *due[i+1].buf...)
			due[i+1].release()
			i++
		}
		if err == nil {
			err = first.writeTo(c.nc)
		}
		first.release()
	}
	return err
}

// Response buffers are pooled by size, so that a fetch finds one that has room for what the last one read, and a heartbeat does
// not take it away.
var (
	smallBuffers = sync.Pool{New: func() any { b := make([]byte, 0, 512); return &b }}
	largeBuffers = sync.Pool{New: func() any { b := make([]byte, 0, largeBufferBytes); return &b }}
)

const (
	// largeBufferBytes is from where on a buffer is a large one.
	largeBufferBytes = 64 << 10
	// bufferKeepBytes is the largest buffer that goes back to its pool.
	bufferKeepBytes = 16 << 20
)

func getBuffer(large bool) *[]byte {
	pool := &smallBuffers
	if large {
		pool = &largeBuffers
	}
	b := pool.Get().(*[]byte)
	*b = (*b)[:0]
	return b
}

// putBuffer gives a buffer back. In tests it is poisoned first, so that who still reads it notices.
func putBuffer(b *[]byte) {
	if b == nil || cap(*b) > bufferKeepBytes {
		return
	}
	if poisonBuffers {
		full := (*b)[:cap(*b)]
		for i := range full {
			full[i] = 0xdb
		}
	}
	if cap(*b) >= largeBufferBytes {
		largeBuffers.Put(b)
		return
	}
	smallBuffers.Put(b)
}

// poisonBuffers is set by this package's tests.
var poisonBuffers bool

// writerTicks is for how many of the janitor's rounds a connection counts as a writer's.
const writerTicks = 5

// noteWriter notes a request that a client sends to a leader or coordinator that it remembers, and whose failure its caller would see.
func (c *conn) noteWriter(key kmsg.Key, now int64) {
	switch key {
	case kmsg.Produce, kmsg.OffsetCommit, kmsg.TxnOffsetCommit, kmsg.EndTxn:
		c.writerUntil.Store(now + writerTicks)
	}
}

// After AddOffsetsToTxn librdkafka sends the offsets to the group's coordinator as it remembers it. If that broker has left the metadata since, also for
// a restart only, version 2.16 waits for ever, beyond the caller's timeout. It looks again only when one of its connections goes up or down. So the
// server closes the idle connection to the transaction's coordinator. A producer that was merely slow connects again, and its transaction goes on.

// offsetsTicks is for how many of the janitor's rounds such a producer may be silent.
const offsetsTicks = 3

// isLibrdkafka goes by the name in ApiVersions, which Confluent's bindings replace by their own.
func isLibrdkafka(software string) bool {
	return strings.Contains(software, "rdkafka") || strings.HasPrefix(software, "confluent-kafka-")
}

// noteOffsets notes whether the open transaction has announced offsets. Only the goroutine that reads calls it.
func (c *conn) noteOffsets(key kmsg.Key) {
	if c.librdkafka && (key == kmsg.AddOffsetsToTxn || key == kmsg.EndTxn || key == kmsg.InitProducerID) {
		c.owesOffsets.Store(key == kmsg.AddOffsetsToTxn)
	}
}
