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

// conn is one client's connection. It belongs to the frontend, the part of the server that faces clients. Three
// goroutines work on it:
//
//   - Its reader decodes requests. It serves a read itself if the client has no earlier request pending, and otherwise
//     puts the read in queue.
//   - The server's loop runs Zab and applies writes. It serves a queued read once the write before it is visible.
//   - Its writer sends the replies and events that have gathered in output.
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
		direct        nowait.Conn // lets other goroutines write without blocking; set by the writer, and may be nil
		buf           []byte
		spare         []byte // a sent buffer, which becomes the next buf

		// To grow beyond outputFreeBytes, buf needs a reservation from a budget that all connections share.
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
	showKinds       bool        // Stat.EphemeralOwner marks containers and TTL nodes; set before the first request
	hasLocalSession atomic.Bool // only this server knows the session; written by the reader
	heardSinceTouch atomic.Bool // the client has sent something since the last touchSessions
	ids             atomic.Pointer[[]jute.ID]
	login           atomic.Pointer[saslLogin] // nil without SASL
	account         limits.OutputAccount      // its reservation of the output budget
	lease           lease                     // when a leader last renewed the session
	lastSeq         uint64                    // the number that the loop gave its newest write; only the loop uses it

	queue struct {
		sync.Mutex
		idle       sync.Cond // head became nil, or the connection closed
		head, tail *operation
		closed     bool
		backlog    backlog // estimates the output of the queued reads
	}
}

func newConn(f *frontend, nc net.Conn, id uint64) *conn {
	c := &conn{front: f, net: nc, id: id}
	c.watcher = watch.Watcher[*conn]{ID: id, Value: c}
	c.account.Client = c
	c.stats.established = time.Now()
	c.stats.remote = nc.RemoteAddr().String()
	c.ctx, c.end = context.WithCancelCause(f.ctx)
	c.log = f.log.With("client", nc.RemoteAddr().String())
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

// MarkAlive notes that the client is alive, so that the next touchSessions has the leader renew its session. The first
// connection to do so wakes the loop.
func (c *conn) MarkAlive() {
	alreadyMarked := c.heardSinceTouch.Load() || c.heardSinceTouch.Swap(true) // Load spares most requests a write
	if alreadyMarked {
		return
	}
	if !c.front.anyHeardSinceTouch.Swap(true) {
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

// reject closes the connection of a write that the leader did not propose. No reply can be sent in order, so the client
// must reconnect.
func (c *conn) reject(code jute.Code) {
	if code == jute.CodeSessionMoved {
		c.close(errSessionMoved)
		return
	}
	c.close(fmt.Errorf("%w: %w", errRejected, code))
}
