package api

import (
	"container/list"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/tokenbucket"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
)

// Handlers finish in any order and on any goroutine, but Kafka's clients expect responses in the order of their
// requests. So a connection has a queue of calls in that order, and only one goroutine at a time writes the finished
// calls at its head.
//  1. The reader appends a call to the queue before it calls the handler.
//  2. finish sets the call's done flag when the response is encoded.
//  3. If the head of the queue is done and no goroutine is writing, an inline call writes at once. An eager call writes
//     as much as the socket takes without blocking. Any other call wakes the connection's writer.

const (
	// coalesceBytes is the size up to which responses are written together.
	coalesceBytes = 16 << 10
	// unsentBytesMax is how many response bytes may wait to be written before the server stops reading the connection.
	unsentBytesMax = 8 << 20
)

// conn is one client's connection.
type conn struct {
	// hasMovedRecords reports that the client has produced or fetched on this connection. The reader owns it.
	hasMovedRecords bool
	// librdkafka reports that the client is that library; the reader owns the field. owesOffsets is set from such a
	// client's AddOffsetsToTxn to the end of its transaction.
	librdkafka  bool
	owesOffsets atomic.Bool
	process     atomic.Pointer[string] // the result of Config.ProcessOf; nil before the first ApiVersions

	server         *Server
	nc             net.Conn
	nonblocking    nowait.Conn // writes to nc without blocking; nil if nc cannot
	listener       string
	remote         string
	host           string // the client's address without its port
	listenerConfig *Listener
	// client is set by the reader before any call can read it.
	client acl.Client
	// unauthenticated is the connection's element in the server's list of that name, and the server's mutex guards it.
	// openedAtTick is the janitor's tick at which the connection was accepted.
	unauthenticated *list.Element
	openedAtTick    int64
	// overLimit reports that the connection was admitted beyond the limits, as a broker's. The server's mutex guards
	// it.
	overLimit bool

	// The fetch sessions of a follower and of a consumer, and the state of other fetches. The reader owns them.
	followerSession *fetchSession
	consumerSession *consumerSession
	fetch           *fetchOp
	// shares is set if share sessions may depend on the connection. The reader owns it.
	shares *shareWaits
	// brokerFailed is set if the server closes all its connections, which says nothing about their clients.
	brokerFailed atomic.Bool
	// shared is set if the connection carries many share sessions (shared.go). The reader owns it. On such a
	// connection, lastRequestAt is the arrival time of the latest request.
	shared        bool
	lastRequestAt atomic.Int64
	// overQuota limits a shared connection to sharedRequestRate while its client is over the quota. The reader owns it.
	overQuota tokenbucket.Bucket
	// relay is set by the first relay request. The reader owns it.
	relay *relayLink
	// backup is set by the first request of a backup. Only the reader sets it.
	backup atomic.Pointer[backupLink]
	// polls passes fetches to the goroutine of startPolls. The reader creates it, and closes it when no fetch waits.
	polls chan func()

	// These are ticks of the janitor: when the last request began to arrive, and since when a read and a write have
	// been in progress. The latter two are 0 if none is.
	lastFrame, frameSince, writeSince atomic.Int64
	writerUntil                       atomic.Int64 // see HasWriters
	// passwordWithdrawn reports whether the password of the latest login has been deleted or replaced. Once it is set,
	// the principal is final.
	passwordWithdrawn atomic.Pointer[func() bool]

	mu struct {
		sync.Mutex
		queue      []*call // in order; the head is the next to be written
		due        []*call // scratch space of the goroutine that writes
		unsent     int     // bytes of done calls in queue
		writing    bool
		closed     bool
		draining   bool      // no more requests are read
		mutedUntil time.Time // a quota suspends reading until then
		interrupt  func()    // ends the wait of a test's hook; may be nil
		// hookedFetch is the latest request if that is a Fetch or ShareFetch which a test's hook has left alone, and
		// hookedWait is its wait once that has begun.
		hookedFetch *call
		hookedWait  longPoll
		// sessions has the calls of a shared connection that are not in queue yet, and sessionCalls counts them.
		sessions     map[sessionName]*sessionCalls
		sessionCalls int
	}
	ready       *sync.Cond // the head of the queue is done, or the connection is closed
	queueShrunk *sync.Cond // the queue has become shorter
}

func newConn(s *Server, nc net.Conn, l *Listener) *conn {
	if l.TLS != nil {
		nc = tlsconn.Server(nc, l.TLS)
	}
	c := &conn{server: s, nc: nc, listener: l.Name, listenerConfig: l, openedAtTick: s.ticks.Load(), remote: nc.RemoteAddr().String()}
	c.nonblocking, _ = nowait.New(nc)
	c.host = c.remote
	if host, _, err := net.SplitHostPort(c.remote); err == nil {
		c.host = host
	}
	c.client = acl.Client{Principal: acl.Anonymous, Host: acl.CanonicalHost(c.host)}
	c.ready, c.queueShrunk = sync.NewCond(&c.mu), sync.NewCond(&c.mu)
	c.lastFrame.Store(s.ticks.Load())
	return c
}

// close closes the connection. Any goroutine may call it, any number of times.
func (c *conn) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.closed {
		c.closeLocked()
	}
}

// closeLocked closes the connection, and drops the responses that wait to be written.
func (c *conn) closeLocked() {
	c.mu.closed = true
	c.interruptLocked()
	_ = c.nc.Close()
	for _, cl := range c.mu.queue {
		if cl.done {
			cl.release()
		}
	}
	c.dropSessionsLocked()
	c.mu.queue = nil
	c.ready.Broadcast()
	c.queueShrunk.Broadcast()
}

// drain closes the connection as soon as every received request has its response.
func (c *conn) drain() {
	c.mu.Lock()
	c.mu.draining = true
	c.interruptLocked()
	c.mu.Unlock()
	_ = c.nc.SetReadDeadline(time.Unix(1, 0))
	c.queueShrunk.Broadcast()
	c.ready.Broadcast()
}

// startPolls starts the goroutine that resumes parked fetches, unless it runs. The goroutine lasts as long as the
// reader, because a new one would have to grow its stack each time. Only the reader calls startPolls.
func (c *conn) startPolls() {
	if c.polls == nil {
		c.polls = make(chan func())
		c.server.wg.Go(func() {
			for fn := range c.polls {
				fn()
			}
		})
	}
}

// runOnPoller runs fn on the goroutine of startPolls, or on a new one if a slow client blocks it. runOnPoller itself
// never blocks.
func (c *conn) runOnPoller(fn func()) {
	select {
	case c.polls <- fn:
	default:
		c.server.wg.Go(fn)
	}
}

// finish queues a call's response. With inline, the calling goroutine writes it if no earlier response is pending.
func (c *conn) finish(cl *call, inline bool) {
	if cl.captured != nil {
		cl.capture()
		return
	}

	c.server.times.add(cl.statsIndex, time.Since(c.server.meter.began)-cl.arrived)
	c.mu.Lock()
	cl.done = true
	if c.mu.closed {
		cl.release()
		c.mu.Unlock()
		return
	}
	c.mu.unsent += len(*cl.buf)
	if cl.session != nil {
		c.advanceLocked(cl.session)
	}

	if c.mu.writing || len(c.mu.queue) == 0 || !c.mu.queue[0].done {
		c.mu.Unlock()
		return
	}
	if !inline {
		onlyCall := len(c.mu.queue) == 1 && c.mu.queue[0] == cl
		mayWriteNow := cl.eager && c.nonblocking != nil && onlyCall
		if mayWriteNow && len(*cl.buf) <= coalesceBytes {
			c.writeNowLocked(cl)
		}
		more := (len(c.mu.queue) > 0 && c.mu.queue[0].done) || c.mu.draining
		c.mu.Unlock()
		if more {
			c.ready.Signal()
		}
		return
	}
	c.flushLocked()
	c.mu.Unlock()
}

// writeNowLocked writes as much of the only queued response as the connection takes without blocking. It leaves the
// rest, and any error, to the writer. It releases the mutex while writing.
func (c *conn) writeNowLocked(cl *call) {
	c.mu.writing = true
	c.mu.queue = c.mu.queue[:0]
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
	for {
		mustWait := func() bool { return c.mu.writing || len(c.mu.queue) == 0 || !c.mu.queue[0].done }
		for !c.mu.closed && mustWait() {
			if c.mu.draining && len(c.mu.queue)+c.mu.sessionCalls == 0 && !c.mu.writing {
				c.mu.closed = true
				_ = c.nc.Close()
				c.queueShrunk.Broadcast()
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

// flushLocked writes every response that is ready. It releases the mutex while writing.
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
	c.writeSince.Store(max(c.server.ticks.Load(), 1))
	defer c.writeSince.Store(0)
	var err error
	for i := 0; i < len(due); i++ {
		first := due[i]
		for len(*first.buf) < coalesceBytes && i+1 < len(due) && len(due[i+1].regions) == 0 {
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
