package api

import (
	"container/list"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/tokenbucket"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
)

// A call is one request in progress, and is done once it has its response. The janitor is the server's periodic check
// of all connections, and counts time in ticks. A test's hook can intercept a request, to delay it for example.

// conn is one client's connection. Two goroutines serve it: the reader (reader.go) reads requests and calls their
// handlers, and the writer (conn_write.go) sends the responses.
//
// A connection is open, draining or closed. drain stops the reading, and the writer closes the connection after the
// last response. close ends the connection at once, and drops the unsent responses.
type conn struct {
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

	// hasMovedRecords reports that the client has produced or fetched on this connection. The reader owns it.
	hasMovedRecords bool
	// librdkafka reports that the client is that library; the reader owns the field. owesOffsets is set from such a
	// client's AddOffsetsToTxn to the end of its transaction. librdkafka can hang in that phase until a connection
	// closes, so the server closes this one if it stays idle.
	librdkafka  bool
	owesOffsets atomic.Bool
	process     atomic.Pointer[string] // the result of Config.ProcessOf; nil before the first ApiVersions

	// The fetch sessions of a follower and of a consumer, and the state of other fetches. The reader owns them.
	followerSession *fetchSession
	consumerSession *consumerSession
	fetch           *fetchOp
	// shares is set if share sessions may depend on the connection. The reader owns it.
	shares *shareWaits
	// brokerFailed is set if the server closes all its connections. The queues then keep the acquisition locks that
	// the client can reclaim.
	brokerFailed atomic.Bool
	// shared is set if the connection carries many share sessions (shared.go). The reader owns it. On such a
	// connection, lastRequestAt is the arrival time of the latest request.
	shared        bool
	lastRequestAt atomic.Int64
	// overQuota limits a shared connection to sharedRequestRate while its client is over the quota. The reader owns it.
	overQuota tokenbucket.Bucket
	// relay is the connection's link to the relay, which passes messages to subscribers without storing them. The first
	// relay request sets it, and the reader owns it.
	relay *relayLink
	// backup is set by the first request of a backup. Only the reader sets it.
	backup atomic.Pointer[backupLink]
	// polls passes fetches to the goroutine of startPolls. The reader creates it, and closes it when no fetch waits.
	polls chan func()

	// These times are ticks of the janitor, which closes idle and stalled connections.
	lastFrame   atomic.Int64 // when the last request began to arrive
	frameSince  atomic.Int64 // since when a request is being read; 0 if none is
	writeSince  atomic.Int64 // since when a response is being written; 0 if none is
	writerUntil atomic.Int64 // until when the connection counts for Server.HasWriters

	// passwordWithdrawn reports whether the password of the latest login has been deleted or replaced. Once it is set,
	// the principal is final.
	passwordWithdrawn atomic.Pointer[func() bool]

	mu struct {
		sync.Mutex
		queue      []*call // in order; the head is the next to be written
		due        []*call // scratch space of the goroutine that writes
		unsent     int     // bytes of done calls in queue
		writing    bool    // a goroutine is writing to nc, without the mutex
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
	c.ready = sync.NewCond(&c.mu)
	c.queueShrunk = sync.NewCond(&c.mu)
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
	_ = c.nc.SetReadDeadline(time.Unix(1, 0)) // a deadline in the past interrupts the reader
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
