package server

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/slab"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A client may send many requests without waiting. They must take effect in that order, and their replies must keep it.
//
// The connection's reader decodes each request (serve, dispatch). A write joins the connection's queue and goes to the
// loop (write). A read is served at once if that queue is empty. Otherwise it joins the queue, and the loop serves it
// right after the write before it (read). For a sync or a slow read, the reader waits until the queue is empty.
//
// The loop is the goroutine that applies writes, and publishes them to readers. The frontend, conn.front, has what all
// connections share, such as semaphores and the output budget, which bounds the memory of unsent replies.

// largeRequestBytes is the size above which a request needs a slot of frontend.largeRequests.
const largeRequestBytes = 64 << 10

// requestReader is the state of a connection's reader goroutine.
type requestReader struct {
	c              *conn
	buf            []byte // bytes read and not yet taken: buf[from:]
	from           int
	smallBuf       []byte // the buffer that buf has outgrown, while buf is larger than clientKeepBytes
	lastReadFilled bool   // the last read filled the buffer
	hasLargeBuffer bool   // it holds a slot of frontend.largeBuffers
	txn            tree.Txn
	pending        []event // writes that the loop has not been told of
	writes         slab.Values[clientWrite]
	txns           slab.Bytes
	tally          tally
	handled        int  // requests handled since the last read from the socket
	batchSynced    bool // the leader has confirmed a sync sent after the last read

	unauthenticated bool // the client may not satisfy RequireAuth yet; see requireLogin
	saslAttempt     saslAttempt
}

// serve handles requests until the connection ends. Those that arrive in one read from the socket form a batch.
func (q *requestReader) serve() error {
	defer q.publishTally()
	defer q.releaseLargeBuffer()
	for {
		if err := q.handleBuffered(); err != nil {
			return err
		}
		q.publishTally()
		q.flush()
		q.handled = 0
		q.batchSynced = false
		q.c.waitForDrain()
		if err := q.fill(); err != nil {
			if nowait.HungUp(err) {
				q.c.waitIdle() // the writes that the client sent before it hung up still take effect
			}
			return err
		}
	}
}

// handleBuffered handles all complete requests in the buffer.
func (q *requestReader) handleBuffered() error {
	for {
		frame, err := q.nextFrame()
		if err != nil || frame == nil {
			return err
		}
		q.c.MarkAlive()
		q.handled++
		if err := q.handle(frame); err != nil {
			return err
		}
	}
}

// flush passes the decoded writes to the loop, and sends the pending replies.
func (q *requestReader) flush() {
	if len(q.pending) > 0 {
		q.c.front.inbox.push(q.pending...)
		clear(q.pending)
		q.pending = q.pending[:0]
	}
	q.c.flush(q.handled <= smallBatchMax) // a small batch is written here, a larger one by the writer goroutine
}

// awaitEarlierReplies waits until the replies to all earlier requests are queued. It returns false if the connection
// ends first.
func (q *requestReader) awaitEarlierReplies() bool {
	q.flush()
	return q.c.waitIdle()
}

// acquire takes a slot for op in frontend.outstanding, and in frontend.largeRequests if op is large. It waits for free
// slots.
func (q *requestReader) acquire(op *operation, bytes int) bool {
	if !q.acquireSlot(q.c.front.outstanding) {
		return false
	}
	op.large = bytes > largeRequestBytes
	if op.large && !q.acquireSlot(q.c.front.largeRequests) {
		q.c.front.outstanding.Release()
		return false
	}
	return true
}

// acquireSlot waits for a slot of l. It returns false if the connection ends first.
func (q *requestReader) acquireSlot(l *limits.Semaphore) bool {
	if l.TryAcquire() {
		return true
	}
	q.flush()
	stopPings := q.c.simulatePings() // the client's pings stay unread during the wait, and its session must not expire
	defer stopPings()
	return l.Acquire(q.c.ctx)
}

// handle takes one request. An error ends the connection.
func (q *requestReader) handle(frame []byte) error {
	body := jute.NewAliasReader(frame)
	var h jute.RequestHeader
	h.Decode(&body)
	if body.Err() != nil {
		return body.Err()
	}
	q.tally.note(&h, frame)
	// Leases are our extension: they tell a client when a leader last restarted its session's timer.
	wantsLeases := q.c.asksForLeases(&h, body)
	if q.unauthenticated && !wantsLeases { // zk.Client asks for leases first, and may log in later
		if err := q.requireLogin(&h); err != nil {
			return err
		}
	}
	q.c.front.pace.Heard(q.c.session, q.c.timeout) // for tests, whose idle servers slow their timers down
	if wantsLeases {
		return q.startLeases(&h)
	}
	if q.c.front.hook != nil {
		if taken, err := q.intercept(&h, &body); taken {
			return err
		}
	}
	return q.dispatch(h, body)
}

// dispatch executes a request.
func (q *requestReader) dispatch(h jute.RequestHeader, body jute.Reader) error {
	isLogin := h.Op == jute.OpAuth || h.Op == jute.OpSASL
	if q.c.readOnly && !isRead(h.Op) && !isLogin {
		return q.handleReadOnly(&h)
	}
	switch h.Op {
	case jute.OpPing:
		if full := q.c.ping(&body); full {
			q.flush()
			q.c.waitForDrain()
		}
		return nil
	case jute.OpAuth:
		return q.auth(&h, &body)
	case jute.OpSync:
		return q.sync(&h, &body)
	case jute.OpSASL:
		return q.sasl(&h, &body)
	case jute.OpCreateSession:
		return q.replyInOrder(&h, jute.CodeMarshallingError) // a server's own operation
	case jute.OpReconfig:
		return q.reconfig(&h, &body)
	}
	if isRead(h.Op) {
		return q.read(&h, &body)
	}
	return q.write(&h, &body)
}

// replyInOrder sends a reply without a body, in request order.
func (q *requestReader) replyInOrder(h *jute.RequestHeader, code jute.Code) error {
	if !q.awaitEarlierReplies() {
		return io.EOF
	}
	q.c.reply(h.Xid, code, nil)
	return nil
}

// read serves a read at once, or queues it behind earlier writes. If the client has much unread output, read waits
// before the next request is handled.
func (q *requestReader) read(h *jute.RequestHeader, body *jute.Reader) error {
	slow := h.Op == jute.OpGetAllChildrenNumber || h.Op == jute.OpMultiRead || len(body.Rest()) > largeRequestBytes
	if slow {
		if !q.awaitEarlierReplies() { // a queued read would run on the loop, which a slow read must not block
			return io.EOF
		}
	}
	unread := *body
	full, missing, err := q.serveInTurn(slow, h, body)
	for missing > 0 { // the reply did not fit the output budget: wait for those bytes, and repeat the read
		q.flush()
		if !q.c.waitForGrant(missing) {
			if q.c.ended() {
				return io.EOF
			}
			return nil // the client has hung up; its later requests are still executed
		}
		*body = unread
		full, missing, err = q.serveInTurn(slow, h, body)
		q.c.releaseGranted()
	}
	if full {
		q.flush()
		q.c.waitForDrain()
	}
	return err
}

// serveInTurn is serveOrQueue, but lets only one slow read of all connections run at a time, because the loop cannot
// publish writes during a read.
func (q *requestReader) serveInTurn(slow bool, h *jute.RequestHeader, body *jute.Reader) (full bool, missing int64, err error) {
	if slow {
		if !q.acquireSlot(q.c.front.slowReads) {
			return false, 0, io.EOF
		}
		defer q.c.front.slowReads.Release()
	}
	return q.serveOrQueue(h, body)
}

// serveOrQueue serves a read if no earlier request is pending, and otherwise queues it. full reports that the next
// request must wait for the client to read its output. missing is how many bytes the output budget lacks for the reply;
// unless it is 0, the read has not been served.
func (q *requestReader) serveOrQueue(h *jute.RequestHeader, body *jute.Reader) (full bool, missing int64, err error) {
	c := q.c
	c.queue.Lock()
	if c.queue.head == nil {
		defer c.queue.Unlock()
		return q.serveLocked(h, body)
	}
	replyBytes := c.queue.backlog.estimateReply(c.front, h.Op, *body)
	backlogFull := c.queue.backlog.readBytes+replyBytes > c.front.pauseBytes()
	c.queue.Unlock()
	if !backlogFull && !c.front.outputBudget.Tight.Load() {
		return q.queueRead(h, body, replyBytes)
	}

	// The reply may have to wait for space, which the loop must not do. So this goroutine serves the read.
	if !q.awaitEarlierReplies() {
		return false, 0, io.EOF
	}
	c.queue.Lock()
	defer c.queue.Unlock()
	return q.serveLocked(h, body)
}

// queueRead leaves a read to the loop, which serves it after the earlier requests. Its results are serveOrQueue's.
func (q *requestReader) queueRead(h *jute.RequestHeader, body *jute.Reader, replyBytes int) (full bool, missing int64, err error) {
	c := q.c
	op := &operation{xid: h.Xid, op: h.Op, arrivedAt: q.tally.at, bytes: replyBytes}
	if !q.acquire(op, len(body.Rest())) {
		return false, 0, io.EOF
	}
	op.readBody = append([]byte{}, body.Rest()...) // non-nil marks a read
	c.queue.Lock()
	defer c.queue.Unlock()
	if c.queue.head == nil { // the earlier requests completed during the wait for a slot
		c.front.releaseSlots(op)
		return q.serveLocked(h, body)
	}
	if !c.enqueueLocked(op) {
		return false, 0, io.EOF
	}
	return false, 0, nil
}

// serveLocked serves a read that has no earlier request pending. The caller holds the queue's lock.
func (q *requestReader) serveLocked(h *jute.RequestHeader, body *jute.Reader) (full bool, missing int64, err error) {
	full, missing = q.c.serveRead(h.Xid, h.Op, body, mayWaitForBudget)
	if missing == 0 {
		q.tally.served++
	}
	return full, missing, nil
}

// rejectUnknownOp answers an operation that this server does not know, and ends the connection.
func (q *requestReader) rejectUnknownOp(h *jute.RequestHeader) error {
	if !q.awaitEarlierReplies() {
		return io.EOF
	}
	q.c.replyAt(noZxid, h.Xid, jute.CodeUnimplemented, nil)
	q.c.finishOutput()
	return fmt.Errorf("%w: operation %d", errUnknownOp, h.Op)
}

var errUnknownOp = errors.New("zk: client sent an unknown operation")

// tally is what a reader has counted since it last published its counts.
type tally struct {
	at              time.Duration // when the bytes came, since env.started
	frames, bytes   int64
	served          int64 // reads that waited for nothing
	lastXid, lastOp int32
}

// publishTally publishes the tally, once for all requests of a batch.
func (q *requestReader) publishTally() {
	t := &q.tally
	if t.frames == 0 {
		return
	}
	c := q.c
	c.stats.received.Add(t.frames)
	c.stats.bytesReceived.Add(t.bytes)
	c.stats.lastXid.Store(t.lastXid)
	c.stats.lastOp.Store(t.lastOp)
	c.stats.lastRequestAt.Store(int64(t.at))
	if t.served > 0 {
		took := (time.Since(c.front.started) - t.at).Microseconds()
		c.stats.reads.observe(took, t.served)
		c.front.stats.Reads[c.id%stats.ReadShards].ObserveN(took, t.served)
	}
	t.frames = 0
	t.bytes = 0
	t.served = 0
}

// note counts a frame of a client.
func (t *tally) note(h *jute.RequestHeader, frame []byte) {
	t.frames++
	t.bytes += int64(len(frame)) + 4 // with the length prefix
	t.lastXid = h.Xid
	t.lastOp = int32(h.Op)
}
