package server

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file turns a client's writes, syncs and reconfigurations into submissions: requests that the loop passes on to
// the leader. For a write, the reader goroutine goes on at once, and the loop replies after it has applied the entry.
//
// The "loop" is the server's event loop. A write first takes a slot among the server's outstanding requests (acquire),
// and a place in the connection's order of replies (enqueue). Both fail if the connection ends. Its submission then
// waits in q.pending, which flush hands to the loop. A refused write is submitted too, as a transaction of KindError,
// so that its reply keeps its place.

const (
	txnMoreBytes = 64 // by how much a transaction usually exceeds its request
	aclKeepMax   = 64 // ACL entries kept for reuse by the next request
)

// write decodes a write and queues it for the loop. It decodes the whole request first, so that no malformed request
// gets into the log.
func (q *requestReader) write(h *jute.RequestHeader, body *jute.Reader) error {
	c := q.c
	size := len(body.Rest())
	q.txn = tree.Txn{Kind: tree.KindOp, Session: c.session, Auth: c.identity(), Op: q.txn.Op} // reuses the last Op's memory
	switch h.Op {
	case jute.OpMulti:
		var m jute.MultiRequest
		m.Decode(body)
		q.txn.Kind = tree.KindMulti
		q.txn.Ops = m.Ops
	case jute.OpCloseSession:
		if c.hasLocalSession.Load() { // only this server knows the session, so its end needs no entry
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
	// A local session's write is marked as such, or the session first becomes global in order to own an ephemeral.
	if c.hasLocalSession.Load() && !q.prepareLocalWrite() {
		return io.EOF
	}

	// Estimate how many more writes of this size, each with a length of 4 bytes, are in the unread input. Take
	// allocates for all of them at once.
	more := (len(q.buf) - q.from) / (4 + size)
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

// sync waits until this server has applied everything that was committed when the leader was asked. The client's later
// requests wait too. Syncs that arrived in one read share the result, since the client sent them all before the leader
// was asked.
func (q *requestReader) sync(h *jute.RequestHeader, body *jute.Reader) error {
	path := strings.Clone(body.String())
	if body.Err() != nil {
		return q.replyInOrder(h, jute.CodeMarshallingError)
	}
	// There are two waits: for the earlier requests, and for the leader, unless an earlier sync of this read has asked
	// it (batchSynced). Pending writes and replies go out before any wait. Without one, the replies gather.
	if mustWait := !q.batchSynced || !q.c.idle(); mustWait {
		q.flush()
	}
	if !q.c.waitIdle() {
		return io.EOF
	}
	if !q.batchSynced {
		stop := q.c.simulatePings() // no pings are read during the wait, and the session must not expire
		o, ok := q.c.front.submitAndWait(q.c.ctx, &submission{kind: peer.WorkSync, session: q.c.session})
		stop()
		if !ok || o.code != jute.CodeOK {
			return fmt.Errorf("%w: sync: %w", errRejected, o.code)
		}
		q.batchSynced = true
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
	case <-f.steppedAside.channel(): // the server has begun to refuse clients because of its disk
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
	// This transaction only carries the request and the client's identity to the leader, which proposes another entry.
	txn := tree.Txn{Kind: tree.KindSetProperty, Session: c.session, Auth: c.identity(), Name: "reconfig", Value: raw}
	q.pending = append(q.pending, event{kind: eventSubmission, submission: &submission{
		kind: peer.WorkReconfig, session: c.session, txn: tree.AppendTxn(nil, &txn), conn: c, op: op,
	}})
	return nil
}
