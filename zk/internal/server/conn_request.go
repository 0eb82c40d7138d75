package server

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/slab"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A client may send many requests without waiting. They must take effect in that order, and their replies must keep it.
//
// The connection's reader decodes each request (serve, dispatch). A write joins the connection's queue and goes to the
// loop (write). A read is served at once if that queue is empty. Otherwise it joins the queue, and the loop serves it
// right after the write before it (read). For a sync or a slow read, the reader waits until the queue is empty.

const (
	clientReadMin     = 2 << 10 // initial buffer: there may be thousands of idle connections
	clientReadBytes   = 16 << 10
	largeRequestBytes = 64 << 10
	clientKeepBytes   = 64 << 10 // the largest buffer that an idle connection keeps
	txnMoreBytes      = 64       // by which a transaction usually exceeds its request
	aclKeepMax        = 64       // ACL entries kept for reuse by the next request
)

var errClientFrame = errors.New("zk: client sent a frame of a length that is not allowed")

// requestReader is the state of a connection's reader goroutine.
type requestReader struct {
	c              *conn
	buf            []byte // bytes read and not yet taken: buf[from:]
	from           int
	smallBuf       []byte // the buffer that buf has outgrown, while buf is larger than clientKeepBytes
	filled         bool   // the last read filled the buffer
	hasLargeBuffer bool   // it holds a slot of frontend.largeBuffers
	txn            tree.Txn
	pending        []event // writes that the loop has not been told of
	writes         slab.Values[clientWrite]
	txns           slab.Bytes
	tally          tally
	handled        int  // requests handled since the last read from the socket
	synced         bool // the leader has confirmed a sync sent after the last read

	unauthenticated bool // the client may not satisfy RequireAuth yet; see requireLogin
	saslAttempt     saslAttempt
}

// serve handles requests until the connection ends. Those that arrive in one read from the socket form a batch.
func (q *requestReader) serve() error {
	defer q.publishTally()
	defer q.releaseLargeBuffer()
	for {
		for {
			frame, err := q.nextFrame()
			if err != nil {
				return err
			}
			if frame == nil {
				break
			}
			q.c.MarkAlive()
			q.handled++
			if err := q.handle(frame); err != nil {
				return err
			}
		}
		q.publishTally()
		q.flush()
		q.handled = 0
		q.synced = false
		q.c.waitForDrain()
		if err := q.fill(); err != nil {
			if nowait.HungUp(err) {
				q.c.waitIdle()
			}
			return err
		}
	}
}

// nextFrame returns the next frame in the buffer, or nil if that is incomplete. The frame is valid until the next fill.
func (q *requestReader) nextFrame() ([]byte, error) {
	have := q.buf[q.from:]
	if len(have) < 4 {
		return nil, nil
	}
	n := int(int32(binary.BigEndian.Uint32(have)))
	if n <= 0 || n > q.c.front.cfg.FrameBytesMax {
		q.c.front.stats.FramesTooLong.Add(1)
		return nil, fmt.Errorf("%w: %d, and FrameBytesMax (jute.maxbuffer) is %d", errClientFrame, n, q.c.front.cfg.FrameBytesMax)
	}
	if len(have) < 4+n {
		return nil, nil
	}
	q.from += 4 + n
	return have[4 : 4+n], nil
}

// fill reads more. The buffer grows with what has arrived of a frame, not with the length that the frame announces.
func (q *requestReader) fill() error {
	if q.from > 0 {
		rest := q.buf[q.from:]
		if cap(q.buf) > clientKeepBytes && len(rest) < clientReadBytes {
			q.buf, q.smallBuf, q.txn = slices.Grow(q.smallBuf, clientReadBytes), nil, tree.Txn{} // do not keep the memory of a large frame
			q.releaseLargeBuffer()
		}
		q.buf = append(q.buf[:0], rest...)
		q.from = 0
	}

	if len(q.buf) == cap(q.buf) || (q.filled && cap(q.buf) < clientReadBytes) {
		if !q.hasLargeBuffer && len(q.buf) > helloFrameBytesMax+4 { // so that incomplete requests cannot fill the heap
			if q.hasLargeBuffer = q.acquireSlot(q.c.front.largeBuffers); !q.hasLargeBuffer {
				return io.EOF
			}
		}
		size := len(q.buf) + max(clientReadMin, cap(q.buf))
		if q.hasLargeBuffer { // the slot allows for a whole frame, so fewer steps will do
			size = 8 * len(q.buf)
		}
		if len(q.buf) >= clientReadBytes { // the start of one frame, whose length next has checked
			size = min(size, 4+int(binary.BigEndian.Uint32(q.buf)))
		}
		if cap(q.buf) <= clientKeepBytes && size > clientKeepBytes {
			q.smallBuf = q.buf[:0]
		}
		q.buf = append(slices.Grow([]byte(nil), size), q.buf...)
	}

	if q.c.readOnly { // nobody else expires its session
		if err := q.c.net.SetReadDeadline(time.Now().Add(q.c.timeout)); err != nil {
			return err
		}
	}
	n, err := q.c.net.Read(q.buf[len(q.buf):cap(q.buf)])
	q.buf = q.buf[:len(q.buf)+n]
	q.filled = len(q.buf) == cap(q.buf)
	q.tally.at = time.Since(q.c.front.started)
	if n > 0 {
		return nil
	}
	return err
}

// releaseLargeBuffer releases the slot that the reader acquired to grow its buffer.
func (q *requestReader) releaseLargeBuffer() {
	if q.hasLargeBuffer {
		q.hasLargeBuffer = false
		q.c.front.largeBuffers.Release()
	}
}

// flush passes the decoded writes to the loop, and sends the pending replies.
func (q *requestReader) flush() {
	if len(q.pending) > 0 {
		q.c.front.inbox.push(q.pending...)
		clear(q.pending)
		q.pending = q.pending[:0]
	}
	q.c.flush(q.handled <= smallBatchMax)
}

// acquire takes a slot for op in frontend.outstanding, and in frontend.largeRequests if op is large. It waits for free
// slots.
func (q *requestReader) acquire(op *operation, bytes int) bool {
	if !q.acquireSlot(q.c.front.outstanding) {
		return false
	}
	if op.large = bytes > largeRequestBytes; !op.large || q.acquireSlot(q.c.front.largeRequests) {
		return true
	}
	q.c.front.outstanding.Release()
	return false
}

func (q *requestReader) acquireSlot(l *limits.Semaphore) bool {
	if l.TryAcquire() {
		return true
	}
	q.flush()
	defer q.c.simulatePings()()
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
	wantsLeases := q.c.asksForLeases(&h, body)
	if q.unauthenticated && !wantsLeases { // our client asks at once, and may log in later
		if err := q.requireLogin(&h); err != nil {
			return err
		}
	}
	q.c.front.pace.Heard(q.c.session, q.c.timeout)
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
	q.flush()
	if !q.c.waitIdle() {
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
		q.flush()
		if !q.c.waitIdle() { // a queued read would run on the loop, which a slow read must not block
			return io.EOF
		}
	}
	again := *body
	full, missing, err := q.serveInTurn(slow, h, body)
	for missing > 0 {
		q.flush()
		if !q.c.waitForGrant(missing) {
			if q.c.ended() {
				return io.EOF
			}
			return nil // the client has hung up; its later requests are still executed
		}
		*body = again
		full, missing, err = q.serveInTurn(slow, h, body)
		q.c.releaseGranted()
	}
	if full {
		q.flush()
		q.c.waitForDrain()
	}
	return err
}

// serveInTurn serves slow reads one at a time, because nothing is published while one runs.
func (q *requestReader) serveInTurn(slow bool, h *jute.RequestHeader, body *jute.Reader) (full bool, missing int64, err error) {
	if slow {
		if !q.acquireSlot(q.c.front.slowReads) {
			return false, 0, io.EOF
		}
		defer q.c.front.slowReads.Release()
	}
	return q.serveOrQueue(h, body)
}

func (q *requestReader) serveOrQueue(h *jute.RequestHeader, body *jute.Reader) (full bool, missing int64, err error) {
	c := q.c
	c.queue.Lock()
	if c.queue.head == nil {
		defer c.queue.Unlock()
		return q.serveLocked(h, body)
	}
	bytes := c.queue.backlog.estimateReply(c.front, h.Op, *body)
	tooMuch := c.queue.backlog.readBytes+bytes > c.front.pauseBytes()
	c.queue.Unlock()
	if tooMuch || c.front.outputBudget.Tight.Load() { // the loop could not wait for the client, or for output budget
		q.flush()
		if !c.waitIdle() {
			return false, 0, io.EOF
		}
		c.queue.Lock()
		defer c.queue.Unlock()
		return q.serveLocked(h, body)
	}
	op := &operation{xid: h.Xid, op: h.Op, arrivedAt: q.tally.at, bytes: bytes}
	if !q.acquire(op, len(body.Rest())) {
		return false, 0, io.EOF
	}
	op.readBody = append([]byte{}, body.Rest()...) // non-nil marks a read
	c.queue.Lock()
	defer c.queue.Unlock()
	if c.queue.head == nil { // answered meanwhile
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
	full, missing = q.c.serveRead(h.Xid, h.Op, body, true)
	if missing == 0 {
		q.tally.served++
	}
	return full, missing, nil
}

// write decodes a write and queues it for the loop. It decodes the whole request first, so that no malformed request
// gets into the log.
func (q *requestReader) write(h *jute.RequestHeader, body *jute.Reader) error {
	c := q.c
	size := len(body.Rest())
	q.txn = tree.Txn{Kind: tree.KindOp, Session: c.session, Auth: c.identity(), Op: q.txn.Op}
	switch h.Op {
	case jute.OpMulti:
		var m jute.MultiRequest
		m.Decode(body)
		q.txn.Kind = tree.KindMulti
		q.txn.Ops = m.Ops
	case jute.OpCloseSession:
		if c.hasLocalSession.Load() {
			c.front.localSessions.remove(c.session)
			return q.closeLocalSession(h)
		}
		q.txn.Kind = tree.KindCloseSession
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL, jute.OpDelete, jute.OpSetData, jute.OpSetACL:
		q.txn.Op.DecodeBody(body, h.Op)
	case jute.OpDeleteContainer: // the leader's own operation; Apache ZooKeeper also rejects it from a client
		q.txn.Kind = tree.KindError
		q.txn.Code = jute.CodeBadArguments
	default:
		return q.rejectUnknownOp(h)
	}
	if body.Err() != nil {
		return q.replyInOrder(h, jute.CodeMarshallingError)
	}

	if c.front.cfg.MayWrite != nil && !c.front.cfg.AllowsWrite(&q.txn) {
		q.txn.Kind = tree.KindError
		q.txn.Code = jute.CodeNoAuth
	}
	if c.hasLocalSession.Load() && !q.prepareLocalWrite() {
		return io.EOF
	}

	more := (len(q.buf) - q.from) / (4 + size) // writes of this size that may be buffered
	w := q.writes.Take(more)
	w.op = operation{xid: h.Xid, op: h.Op, arrivedAt: q.tally.at, bytes: size}
	if !q.acquire(&w.op, size) {
		return io.EOF
	}
	if !c.enqueue(&w.op) {
		return io.EOF
	}

	txn := tree.AppendTxn(q.txns.Take(size+txnMoreBytes, more), &q.txn)
	q.txn.Ops = nil
	if cap(q.txn.Op.ACL) > aclKeepMax {
		q.txn.Op.ACL = nil
	}
	w.submission = submission{kind: peer.WorkWrite, session: c.session, txn: txn, conn: c, op: &w.op}
	q.pending = append(q.pending, event{kind: eventSubmission, submission: &w.submission})
	return nil
}

// clientWrite is a client's write: its queued operation and its submission to the loop.
type clientWrite struct {
	op         operation
	submission submission
}

// rejectUnknownOp answers an operation that this server does not know, and ends the connection.
func (q *requestReader) rejectUnknownOp(h *jute.RequestHeader) error {
	q.flush()
	if !q.c.waitIdle() {
		return io.EOF
	}
	q.c.replyAt(noZxid, h.Xid, jute.CodeUnimplemented, nil)
	q.c.finishOutput()
	return fmt.Errorf("%w: operation %d", errUnknownOp, h.Op)
}

var errUnknownOp = errors.New("zk: client sent an unknown operation")

// sync waits until this server has applied everything that was committed when the leader was asked. The client's later
// requests wait too. Syncs that arrived in one read share the result, since the client sent them all before the leader
// was asked.
func (q *requestReader) sync(h *jute.RequestHeader, body *jute.Reader) error {
	path := strings.Clone(body.String())
	if body.Err() != nil {
		return q.replyInOrder(h, jute.CodeMarshallingError)
	}
	if mustWait := !q.synced || !q.c.idle(); mustWait { // otherwise batch the replies to syncs that arrived together
		q.flush()
	}
	if !q.c.waitIdle() {
		return io.EOF
	}
	if !q.synced {
		stop := q.c.simulatePings()
		o, ok := q.c.front.submitAndWait(q.c.ctx, &submission{kind: peer.WorkSync, session: q.c.session})
		stop()
		if !ok || o.code != jute.CodeOK {
			return fmt.Errorf("%w: sync: %w", errRejected, o.code)
		}
		q.synced = true
	}
	q.c.reply(h.Xid, jute.CodeOK, &jute.SyncResponse{Path: path})
	return nil
}

// appendWriteReply appends the reply frame of an applied write.
func appendWriteReply(dst []byte, op *operation, z zab.Zxid, res *tree.Result) []byte {
	start := len(dst)
	header := jute.ReplyHeader{Xid: op.xid, Zxid: int64(z), Err: res.Err}
	dst = header.Append(jute.BeginFrame(dst))
	if res.Err == jute.CodeOK {
		switch op.op {
		case jute.OpCreate:
			dst = jute.AppendString(dst, res.Path)
		case jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
			dst = res.Stat.Append(jute.AppendString(dst, res.Path))
		case jute.OpSetData, jute.OpSetACL:
			dst = res.Stat.Append(dst)
		case jute.OpMulti:
			dst = (&jute.MultiResponse{Results: res.Ops}).Append(dst)
		}
	}
	return jute.EndFrame(dst, start)
}

// submitAndWait submits a request that only the leader can decide, and waits for the outcome.
func (f *frontend) submitAndWait(ctx context.Context, r *submission) (outcome, bool) {
	answered := make(chan outcome, 1)
	r.done = func(o outcome) {
		select {
		case answered <- o:
		default: // answered already
		}
	}
	f.inbox.push(event{kind: eventSubmission, submission: r})
	select {
	case o := <-answered:
		return o, true
	case <-f.steppedAside.channel():
		return outcome{}, false
	case <-ctx.Done():
		return outcome{}, false
	}
}

// reconfig submits a client's reconfiguration request to the leader.
func (q *requestReader) reconfig(h *jute.RequestHeader, body *jute.Reader) error {
	c := q.c
	raw := slices.Clone(body.Rest())
	r := jute.NewReader(raw)
	var req jute.ReconfigRequest
	req.Decode(&r)
	switch {
	case r.Err() != nil:
		return q.replyInOrder(h, jute.CodeMarshallingError)
	case !c.front.cfg.ReconfigEnabled:
		return q.replyInOrder(h, jute.CodeReconfigDisabled)
	case c.front.cfg.IsStandalone():
		return q.replyInOrder(h, jute.CodeUnimplemented)
	}
	op := &operation{xid: h.Xid, op: h.Op, arrivedAt: q.tally.at}
	if !q.acquire(op, len(raw)) {
		return errClosing
	}
	if !c.enqueue(op) {
		return errClosing
	}
	txn := tree.Txn{Kind: tree.KindSetProperty, Session: c.session, Auth: c.identity(), Name: "reconfig", Value: raw}
	q.pending = append(q.pending, event{kind: eventSubmission, submission: &submission{
		kind: peer.WorkReconfig, session: c.session, txn: tree.AppendTxn(nil, &txn), conn: c, op: op,
	}})
	return nil
}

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
	t.bytes += int64(len(frame)) + 4
	t.lastXid = h.Xid
	t.lastOp = int32(h.Op)
}
