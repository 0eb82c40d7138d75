package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Reasons for closing a client's connection, for the server's log.
var (
	errTreeReplaced   = errors.New("zk: this server's tree was replaced by its leader's")
	errSlowClient     = errors.New("zk: client does not read what it is sent, and OutputBytesMax is reached")
	errWatchesMany    = errors.New("zk: client watches more than WatchBytesMax allows")
	errSessionMoved   = errors.New("zk: session has moved to another connection")
	errSessionClosed  = errors.New("zk: session has ended")
	errNoLeader       = errors.New("zk: no leader for a third of the session's timeout")
	errSteppedAside   = errors.New("zk: this server has stepped aside because of its disk")
	errClosing        = errors.New("zk: connection is closing")
	errReadOnlyBegins = errors.New("zk: this server has no quorum and serves reads only")
	errReadOnlyEnds   = errors.New("zk: this server has a quorum again")
	errRejected       = errors.New("zk: request was refused by the leader")
)

const (
	outputPauseBytes   = 1 << 20  // unread bytes above which a client's requests wait
	outputKeepBytesMax = 64 << 10 // the largest buffer that an idle connection keeps
	clientWriteTimeout = 30 * time.Second
)

const (
	helloFrameBytesMax = 64 << 10
	helloTimeout       = 10 * time.Second // how long a client may take to send its first frame
	provisionalTimeout = time.Second      // replaces helloTimeout for a connection beyond the limits
)

// sessionID prints a session as ZooKeeper's tools do.
type sessionID int64

func (id sessionID) String() string { return fmt.Sprintf("0x%x", uint64(id)) }

// saslLogin is what a client has proved by SASL.
type saslLogin struct {
	user string
	key  digestmd5.Key
}

// conn is one client's connection.
//
// The reader goroutine decodes requests. It serves a read itself if the client has no earlier request pending, and
// otherwise queues it. The loop serves a queued read when the write before it is published. The writer goroutine sends
// the output.
//
// Lock order: queue, then frontend.publishMu, then output, then frontend.outputBudget.
type conn struct {
	// The fields that a watch event needs come first and together, because one event may go to a thousand connections
	// that are not in the CPU cache.
	front   *frontend
	watcher watch.Watcher[*conn]
	output  struct {
		sync.Mutex
		closed        bool
		closeWhenSent bool        // close when buf is sent
		writing       bool        // a write is in progress
		partial       bool        // a direct write was short: the writer continues
		noSyscall     bool        // a write needs no system call, as on an in-memory network
		direct        nowait.Conn // set by the writer; nil: only the writer writes
		buf           []byte
		spare         []byte

		allowedCap            int   // how large buf may grow: outputFreeBytes plus its reservation
		largestReadReply      int   // the largest response to a read in buf, which does not count towards OutputBytesMax
		framesSent, bytesSent int64 // replies and events
		cond                  sync.Cond
		grantedBytes          int64 // reserved by waitForGrant for a read that is to be repeated

		lastReplyBytes, minReplyBytes, maxReplyBytes int32 // bytes of a reply; 0: none
	}

	watchRefused, readRefused bool // a refusal was logged; guarded by output

	net net.Conn
	id  uint64
	log *slog.Logger
	ctx context.Context // ends with the connection
	end context.CancelCauseFunc
	tls *tls.ConnectionState // nil without TLS; set before the first frame

	stats connStats

	session         int64 // session, timeout and readOnly are set before the connection is registered
	timeout         time.Duration
	readOnly        bool        // the session began or was resumed while the server had no quorum
	showKinds       bool        // see jute.ConnectRequest.ShowKinds; set before the first request
	hasLocalSession atomic.Bool // only this server knows the session; written by the reader
	heardSinceTouch atomic.Bool // the client has sent something since the last touchSessions
	ids             atomic.Pointer[[]jute.ID]
	login           atomic.Pointer[saslLogin] // nil without SASL
	account         limits.OutputAccount
	lease           lease
	lastSeq         uint64 // the seq of its newest write; only the loop uses it

	queue struct {
		sync.Mutex
		idle       sync.Cond // head became nil, or the connection closed
		head, tail *operation
		closed     bool
		backlog    backlog
	}
}

// operation is a request in a connection's queue that has no reply yet.
type operation struct {
	next     *operation
	xid      int32
	op       jute.OpCode
	readBody []byte // the body of a read that waits; nil for a write

	bytes     int  // a write's size, or the expected size of a read's reply; see backlog
	large     bool // it also holds a slot of frontend.largeRequests
	arrivedAt time.Duration
}

func newConn(s *frontend, nc net.Conn, id uint64) *conn {
	c := &conn{front: s, net: nc, id: id}
	c.watcher = watch.Watcher[*conn]{ID: id, Value: c}
	c.account.Client = c
	c.stats.established, c.stats.remote = time.Now(), nc.RemoteAddr().String()
	c.ctx, c.end = context.WithCancelCause(s.ctx)
	c.log = s.log.With("client", nc.RemoteAddr().String())
	c.queue.idle.L = &c.queue.Mutex
	c.output.cond.L = &c.output.Mutex
	c.output.allowedCap = outputFreeBytes
	ip := limits.RemoteIP(nc)
	if ip == nil {
		ip = net.IPv4(127, 0, 0, 1) // an in-memory connection is local
	}
	c.ids.Store(&[]jute.ID{{Scheme: "ip", ID: ip.String()}})
	return c
}

// identity returns the client's current identities. The caller must not modify them.
func (c *conn) identity() []jute.ID { return *c.ids.Load() }

// MarkAlive notes that the client is alive, for the next touchSessions. The first connection to do so wakes the loop.
func (c *conn) MarkAlive() {
	if !c.heardSinceTouch.Load() && !c.heardSinceTouch.Swap(true) && !c.front.anyClientHeard.Swap(true) {
		c.front.inbox.push(event{kind: eventClientHeard})
	}
}

// close ends the connection at once, dropping unsent output. It is idempotent.
func (c *conn) close(why error) {
	c.closeOutput()
	c.HangUp(why)
}

// closeOutput is the part of close that does not touch the network. After it, no read is served for the client.
func (c *conn) closeOutput() {
	c.output.Lock()
	defer c.output.Unlock()
	c.closeOutputLocked()
}

// HangUp unblocks the connection's reader, its writer and a waiting sync. The caller may hold locks, so it sends no TLS
// close_notify, which would wait up to 5 s for a client that does not read.
func (c *conn) HangUp(why error) {
	c.end(why)
	if t, ok := c.net.(*tls.Conn); ok {
		_ = t.NetConn().Close()
		return
	}
	_ = c.net.Close()
}

// ended reports whether the connection is closed. If the client hangs up, the connection stays open until its earlier
// requests are done; see requestReader.serve.
func (c *conn) ended() bool { return c.ctx.Err() != nil }

// abandonQueue drops the queued operations and wakes their waiters. It runs when ctx ends, since the reader itself may
// be waiting. It is idempotent.
func (c *conn) abandonQueue() {
	c.queue.Lock()
	defer c.queue.Unlock()
	c.queue.closed = true
	for op := c.queue.head; op != nil; op = op.next {
		c.front.releaseSlots(op)
	}
	c.queue.head = nil
	c.queue.tail = nil
	c.queue.idle.Broadcast()
}

// enqueue appends an operation to the queue, or returns false if the connection has ended. The caller has acquired a
// slot of frontend.outstanding.
func (c *conn) enqueue(op *operation) bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	return c.enqueueLocked(op)
}

func (c *conn) enqueueLocked(op *operation) bool {
	if c.queue.closed {
		c.front.releaseSlots(op)
		return false
	}
	if c.queue.tail == nil {
		c.queue.head = op
	} else {
		c.queue.tail.next = op
	}
	c.queue.tail = op
	c.queue.backlog.add(op)
	return true
}

// idle reports whether all earlier requests have their replies.
func (c *conn) idle() bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	return c.queue.head == nil
}

// waitIdle waits until all earlier requests have their replies. It returns false if the connection ends first.
func (c *conn) waitIdle() bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	if c.queue.head != nil {
		defer c.simulatePings()()
	}
	for c.queue.head != nil && !c.queue.closed {
		c.queue.idle.Wait()
	}
	return !c.queue.closed
}

// simulatePings acts as if the client's pings were read, until stop is called. The reader calls it while it waits for
// the ensemble, as on a stalled disk. Otherwise the client would give the connection up, and its session would expire.
func (c *conn) simulatePings() (stop func()) {
	var stopped atomic.Bool
	var timer atomic.Pointer[time.Timer]
	var ping func()
	again := func() { timer.Store(time.AfterFunc(max(c.timeout/6, time.Millisecond), ping)) }
	ping = func() {
		if stopped.Load() || c.ended() {
			return
		}
		c.ping(new(jute.Reader))
		c.flush(false)
		again()
	}
	again()
	return func() {
		stopped.Store(true)
		timer.Load().Stop()
	}
}

// readWaitsBehind reports whether the next request after op is a read.
func (c *conn) readWaitsBehind(op *operation) bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	return op.next != nil && op.next.readBody != nil
}

// complete sends the reply of the oldest operation, a write, and then serves the reads that waited for it.
func (c *conn) complete(op *operation, frame []byte, now time.Duration) {
	c.queue.Lock()
	defer c.queue.Unlock()
	if c.queue.head != op {
		return // the connection has ended
	}
	c.appendReply(frame, op.op == jute.OpCloseSession && op.next == nil)
	c.popLocked() // after the reply: Shutdown waits for the slot, then ends the output
	c.observeLatency(op, now)
	for c.queue.head != nil && c.queue.head.readBody != nil {
		next := c.queue.head
		c.serveQueued(next)
		c.popLocked()
		c.observeLatency(next, now)
	}
	if op.op == jute.OpCloseSession {
		c.finishOutput()
	}
}

func (c *conn) popLocked() {
	c.front.releaseSlots(c.queue.head)
	c.queue.backlog.remove(c.queue.head)
	c.queue.head = c.queue.head.next
	if c.queue.head == nil {
		c.queue.tail = nil
		c.queue.idle.Broadcast()
	}
}

// reject closes the connection of a write that the leader did not propose. No reply can be sent in order, so the client
// must reconnect.
func (c *conn) reject(_ *operation, _ zab.Zxid, code jute.Code) {
	if code == jute.CodeSessionMoved {
		c.close(errSessionMoved)
		return
	}
	c.close(fmt.Errorf("%w: %w", errRejected, code))
}

// releaseSlots releases an operation's slots.
func (f *frontend) releaseSlots(op *operation) {
	f.outstanding.Release()
	if op.large {
		f.largeRequests.Release()
	}
}
