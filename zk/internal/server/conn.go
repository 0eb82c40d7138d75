package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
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
	errStranded       = errors.New("zk: no leader for a third of the session's timeout")
	errAside          = errors.New("zk: this server has stepped aside because of its disk")
	errClosing        = errors.New("zk: connection is closing")
	errReadOnlyBegins = errors.New("zk: this server has no quorum and serves reads only")
	errReadOnlyEnds   = errors.New("zk: this server has a quorum again")
	errRejected       = errors.New("zk: request was refused by the leader")
)

const (
	outputPause        = 1 << 20  // unread bytes above which a client's requests wait
	outputKeepBytesMax = 64 << 10 // of a buffer that an idle connection keeps
	clientWriteTimeout = 30 * time.Second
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
// Lock order: queue, then Server.pub, then output, then Server.budget.
type conn struct {
	// The fields that a watch event needs come first and together, because one event may go to a thousand connections
	// that are not in the CPU cache.
	s       *Server
	watcher watch.Watcher[*conn]
	output  struct {
		sync.Mutex
		closed  bool
		finish  bool        // close when buf is sent
		writing bool        // a write is in progress
		full    bool        // a direct write was short: the writer continues
		cheap   bool        // see nowait.New
		direct  nowait.Conn // set by the writer; nil: only the writer writes
		buf     []byte
		spare   []byte

		paid        int   // capacity of buf covered by its share and Server.budget
		largest     int   // the largest response to a read in buf, which does not count towards OutputBytesMax
		sent, bytes int64 // replies and events
		cond        sync.Cond
		granted     int64 // from Server.budget, for a reply that waited for it

		last, least, most int32 // bytes of a reply; 0: none
	}

	watchRefused, readRefused bool // a refusal was logged; guarded by output

	net net.Conn
	id  uint64
	log *slog.Logger
	ctx context.Context // ends with the connection
	end context.CancelCauseFunc
	tls *tls.ConnectionState // nil without TLS; set before the first frame

	stats connStats

	session  int64 // this and the next two are set before registration
	timeout  time.Duration
	readOnly bool        // see openReadOnly
	kinds    bool        // see jute.ConnectRequest.ShowKinds; set before the first request
	local    atomic.Bool // see locals; written by the reader
	heard    atomic.Bool // since the last touch at the leader
	ids      atomic.Pointer[[]jute.ID]
	login    atomic.Pointer[saslLogin] // nil without SASL
	hold     outputHold
	lease    lease
	lastSeq  uint64 // of its newest write; the loop owns it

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
	next *operation
	xid  int32
	op   jute.OpCode
	read []byte // the body of a read that waits; nil for a write

	bytes int  // of a write, or expected of a read's response; see backlog
	large bool // it also holds a slot of Server.large
	at    time.Duration
}

func newConn(s *Server, nc net.Conn, id uint64) *conn {
	c := &conn{s: s, net: nc, id: id}
	c.watcher = watch.Watcher[*conn]{ID: id, Value: c}
	c.stats.established, c.stats.remote = time.Now(), nc.RemoteAddr().String()
	c.ctx, c.end = context.WithCancelCause(s.ctx)
	c.log = s.log.With("client", nc.RemoteAddr().String())
	c.queue.idle.L = &c.queue.Mutex
	c.output.cond.L, c.output.paid = &c.output.Mutex, outputShare
	ip := remoteIP(nc)
	if ip == nil {
		ip = net.IPv4(127, 0, 0, 1) // an in-memory connection is local
	}
	c.ids.Store(&[]jute.ID{{Scheme: "ip", ID: ip.String()}})
	return c
}

// identity returns the client's current identities. The caller must not modify them.
func (c *conn) identity() []jute.ID { return *c.ids.Load() }

// hear notes that the client is alive. The first connection to do so after touchSessions notifies the loop.
func (c *conn) hear() {
	if !c.heard.Load() && !c.heard.Swap(true) && !c.s.heard.Swap(true) {
		c.s.inbox.push(event{kind: eventClientHeard})
	}
}

// close ends the connection at once, dropping unsent output. It is idempotent.
func (c *conn) close(why error) {
	c.closeOutput()
	c.hangUp(why)
}

// closeOutput is the part of close that does not touch the network. After it, no read is served for the client.
func (c *conn) closeOutput() {
	c.output.Lock()
	defer c.output.Unlock()
	c.closeOutputLocked()
}

// hangUp unblocks the connection's reader, its writer and a waiting sync. The caller may hold locks, so it sends no TLS
// close_notify, which would wait up to 5 s for a client that does not read.
func (c *conn) hangUp(why error) {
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
		c.s.releaseSlots(op)
	}
	c.queue.head, c.queue.tail = nil, nil
	c.queue.idle.Broadcast()
}

// enqueue appends an operation to the queue, or returns false if the connection has ended. The caller has acquired a
// slot of Server.outstanding.
func (c *conn) enqueue(op *operation) bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	return c.enqueueLocked(op)
}

func (c *conn) enqueueLocked(op *operation) bool {
	if c.queue.closed {
		c.s.releaseSlots(op)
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

// waitIdle waits until all earlier requests have their replies. It returns false if the connection ends first.
func (c *conn) waitIdle() bool {
	c.queue.Lock()
	defer c.queue.Unlock()
	if c.queue.head != nil {
		defer c.standIn()()
	}
	for c.queue.head != nil && !c.queue.closed {
		c.queue.idle.Wait()
	}
	return !c.queue.closed
}

// standIn acts as if the client's pings were read, until stop is called. The reader calls it while it waits for the
// ensemble, as on a stalled disk. Otherwise the client would give the connection up, and its session would expire.
func (c *conn) standIn() (stop func()) {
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
	return op.next != nil && op.next.read != nil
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
	c.answered(op, now)
	for c.queue.head != nil && c.queue.head.read != nil {
		next := c.queue.head
		c.serveQueued(next)
		c.popLocked()
		c.answered(next, now)
	}
	if op.op == jute.OpCloseSession {
		c.finishOutput()
	}
}

func (c *conn) popLocked() {
	c.s.releaseSlots(c.queue.head)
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
func (s *Server) releaseSlots(op *operation) {
	s.outstanding.release()
	if op.large {
		s.large.release()
	}
}

// connStats are one connection's counters. The reader updates them once per batch of requests. The counters of replies
// are in conn.output, under its lock.
type connStats struct {
	remote                  string
	tls                     bool // at an endpoint that has TLS
	established             time.Time
	received, bytesReceived atomic.Int64
	session                 atomic.Int64 // once it is registered
	lastXid, lastOp         atomic.Int32 // lastOp 0: none
	at                      atomic.Int64 // of the last request, since Server.started
	reads, writes           latencies    // written by the reader, and by the loop
}

// latencies are in microseconds, and have one writer.
type latencies struct{ count, sum, most, least, last atomic.Int64 } // least plus one

func (l *latencies) observe(v, n int64) {
	v = max(v, 0)
	l.count.Add(n)
	l.sum.Add(v * n)
	l.last.Store(v)
	if v > l.most.Load() {
		l.most.Store(v)
	}
	if least := l.least.Load(); least == 0 || v+1 < least {
		l.least.Store(v + 1)
	}
}

func (l *latencies) reset() {
	for _, a := range []*atomic.Int64{&l.count, &l.sum, &l.most, &l.least, &l.last} {
		a.Store(0)
	}
}

// answered records the latency of a queued operation. The loop calls it.
func (c *conn) answered(op *operation, now time.Duration) {
	took := (now - op.at).Microseconds()
	c.stats.writes.observe(took, 1)
	c.s.stats.writes.observe(took)
}

// sentLocked counts a reply or an event of n bytes at the end of the output.
func (c *conn) sentLocked(n int, event bool) {
	o := &c.output
	o.sent++
	o.bytes += int64(n)
	if event {
		return
	}
	o.last, o.most = int32(n), max(o.most, int32(n))
	if o.least == 0 || int32(n) < o.least {
		o.least = int32(n)
	}
}

func (c *conn) resetStats() {
	c.stats.received.Store(0)
	c.stats.bytesReceived.Store(0)
	c.stats.reads.reset()
	c.stats.writes.reset()
	c.output.Lock()
	defer c.output.Unlock()
	c.output.sent, c.output.bytes = 0, 0
}

// connInfo is a connection as monitoring shows it. Times in milliseconds.
type connInfo struct {
	remote                          string
	session                         int64 // 0: none yet
	queued, received, sent          int64
	lastOp                          string
	established                     time.Time
	timeout                         time.Duration
	lastXid                         int32
	lastZxid                        int64
	lastResponse                    int64
	lastLat, minLat, avgLat, maxLat int64
	heard                           time.Duration // since Server.started
}

func (c *conn) info() connInfo {
	i := connInfo{
		remote: c.stats.remote, session: c.stats.session.Load(),
		received: c.stats.received.Load(), established: c.stats.established,
		lastXid: c.stats.lastXid.Load(), lastOp: lastOpName(jute.OpCode(c.stats.lastOp.Load())),
		lastZxid: c.s.tree.Load().Published(), heard: time.Duration(c.stats.at.Load()),
	}
	if i.session == 0 {
		i.received = max(i.received, 1)
	} else {
		i.timeout = c.timeout
	}
	c.queue.Lock()
	for op := c.queue.head; op != nil; op = op.next {
		i.queued++
	}
	c.queue.Unlock()
	c.output.Lock()
	i.sent = c.output.sent
	c.output.Unlock()
	i.lastResponse = c.s.started.Add(i.heard).UnixMilli()
	r, w := &c.stats.reads, &c.stats.writes
	n := r.count.Load() + w.count.Load()
	if n > 0 {
		i.avgLat = (r.sum.Load() + w.sum.Load()) / n / 1000
	}
	i.maxLat = max(r.most.Load(), w.most.Load()) / 1000
	least := r.least.Load()
	if l := w.least.Load(); least == 0 || (l != 0 && l < least) {
		least = l
	}
	i.minLat = max(least-1, 0) / 1000
	i.lastLat = max(r.last.Load(), w.last.Load()) / 1000
	return i
}

func (t *connTotals) add(c *conn) {
	t.received += c.stats.received.Load()
	t.bytesReceived += c.stats.bytesReceived.Load()
	c.output.Lock()
	defer c.output.Unlock()
	t.sent += c.output.sent
	t.bytesSent += c.output.bytes
}

// enter notes a new connection.
func (st *serverStats) enter(c *conn) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.open == nil {
		st.open = make(map[*conn]struct{})
	}
	st.open[c] = struct{}{}
}

func (st *serverStats) leave(c *conn) {
	st.mu.Lock()
	defer st.mu.Unlock()
	delete(st.open, c)
	st.gone.add(c)
}

// connections returns all connections in order of arrival.
func (st *serverStats) connections() []*conn {
	st.mu.Lock()
	defer st.mu.Unlock()
	all := make([]*conn, 0, len(st.open))
	for c := range st.open {
		all = append(all, c)
	}
	sortConns(all)
	return all
}

func (st *serverStats) totals() connTotals {
	st.mu.Lock()
	defer st.mu.Unlock()
	t := st.gone
	for c := range st.open {
		t.add(c)
	}
	return t
}

func sortConns(all []*conn) {
	slices.SortFunc(all, func(a, b *conn) int { return cmp.Compare(a.id, b.id) })
}

// lastOpNames are ZooKeeper's words for a connection's last operation.
var lastOpNames = map[jute.OpCode]string{
	jute.OpPing: "PING", jute.OpMulti: "MULT", jute.OpMultiRead: "MLTR", jute.OpCreate: "CREA", jute.OpCreate2: "CREA", jute.OpCreateContainer: "CREA",
	jute.OpCreateTTL: "CREA", jute.OpDelete: "DELE", jute.OpSetData: "SETD", jute.OpReconfig: "RECO", jute.OpSetACL: "SETA", jute.OpCloseSession: "CLOS",
	jute.OpSync: "SYNC", jute.OpCheck: "CHEC", jute.OpExists: "EXIS", jute.OpGetData: "GETD", jute.OpSetWatches: "SETW", jute.OpSetWatches2: "STW2",
	jute.OpAddWatch: "ADDW", jute.OpGetACL: "GETA", jute.OpGetChildren: "GETC", jute.OpGetChildren2: "GETC", jute.OpGetAllChildrenNumber: "GETACN",
	jute.OpCheckWatches: "CHKW", jute.OpRemoveWatches: "REMW", jute.OpGetEphemerals: "GETE", jute.OpWhoAmI: "HOMI", jute.OpAuth: "AUTH",
}

func lastOpName(op jute.OpCode) string {
	if op == 0 {
		return "SESS"
	}
	if name := lastOpNames[op]; name != "" {
		return name
	}
	return "NA"
}
