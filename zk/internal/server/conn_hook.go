package server

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/intercept"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// This file lets package zktest observe, delay and fail requests, through an intercept.Hook. Servers outside of tests
// have no hook.

var errInjected = errors.New("zk: a test has injected a fault")

// describe returns the hook's view of a request on this connection. The caller fills in Ops.
func (c *conn) describe(op jute.OpCode, session int64) *intercept.Request {
	host, _, _ := net.SplitHostPort(c.stats.remote)
	return &intercept.Request{Server: c.front.cfg.ID, Session: session, Host: host, Type: op}
}

// interceptHello shows a handshake to the test's hook, if there is one. It returns false if the connection is to end.
func (f *frontend) interceptHello(c *conn, hello *jute.ConnectRequest) bool {
	if f.hook == nil || !f.hook.Watching() {
		return true
	}
	r := c.describe(jute.OpCreateSession, hello.SessionID)
	r.Ops = []jute.Op{{Type: r.Type}}
	decide := f.hook.Intercept(r)
	return decide == nil || !decide(c.ctx).Drop
}

// intercept shows a request to the test's hook, and reports whether the hook has disposed of the request.
func (q *requestReader) intercept(h *jute.RequestHeader, body *jute.Reader) (taken bool, err error) {
	c := q.c
	if !c.front.hook.Watching() {
		return false, nil
	}
	r := c.describe(h.Op, c.session)
	r.Ops = operations(h.Op, slices.Clone(body.Rest()))
	decide := c.front.hook.Intercept(r)
	if decide == nil {
		return false, nil
	}
	// The hook may delay or fail this request, which must not affect the replies to earlier ones.
	if !q.awaitSent() {
		return true, errClosing
	}
	switch verdict := decide(c.ctx); {
	case verdict.Drop:
		return true, errInjected
	case verdict.Lose: // the request takes effect, but its reply is lost
		c.closeOutput()
		_ = q.dispatch(*h, *body) // the connection ends anyway
		q.flush()
		c.waitIdle()
		return true, errInjected
	case verdict.Code == jute.CodeOK: // no fault: the server executes the request as usual
		return false, nil
	case h.Op == jute.OpMulti && verdict.At >= 0: // only the operation with the index At fails
		c.reply(h.Xid, jute.CodeOK, failedMulti(len(r.Ops), verdict))
	default:
		c.reply(h.Xid, verdict.Code, nil)
	}
	return true, nil
}

// awaitSent waits until the replies to all earlier requests are written. It returns false if the connection ends first.
func (q *requestReader) awaitSent() bool {
	q.flush()
	c := q.c
	for c.waitIdle() {
		c.flush(writeInline)
		c.output.Lock()
		sent := c.output.closed || (len(c.output.buf) == 0 && !c.output.writing)
		c.output.Unlock()
		if sent || retry.Sleep(c.ctx, time.Millisecond) != nil {
			return sent
		}
	}
	return false
}

// operations decodes what a hook may want to know of a request. It leaves a malformed one to the server.
func operations(typ jute.OpCode, body []byte) []jute.Op {
	r := jute.NewReader(body)
	op := jute.Op{}
	switch typ {
	case jute.OpMulti, jute.OpMultiRead:
		m := jute.MultiRequest{Read: typ == jute.OpMultiRead}
		m.Decode(&r)
		return m.Ops
	case jute.OpExists, jute.OpGetACL, jute.OpGetChildren2, jute.OpSync, jute.OpAddWatch, jute.OpCheckWatches, jute.OpRemoveWatches,
		jute.OpGetEphemerals, jute.OpGetAllChildrenNumber:
		op = jute.Op{Type: typ, Path: r.String()}
	default:
		op.DecodeBody(&r, typ)
	}
	return []jute.Op{op}
}

// failedMulti returns the results of a multi whose operation v.At has failed. As in ZooKeeper, the earlier operations
// get the code OK, and the later ones RuntimeInconsistency.
func failedMulti(ops int, v intercept.Verdict) *jute.MultiResponse {
	results := slices.Repeat([]jute.OpResult{{Type: jute.OpError}}, ops)
	results[v.At].Err = v.Code
	for i := v.At + 1; i < ops; i++ {
		results[i].Err = jute.CodeRuntimeInconsistency
	}
	return &jute.MultiResponse{Results: results}
}

// attachTestHooks adopts what a test has attached to the server's network, if anything: the hook, the pace that slows
// idle timers, and the grace that extends timeouts.
func (f *frontend) attachTestHooks(expire func(ctx context.Context, session int64) bool) {
	f.pace = memnet.Pace(f.cfg.Peers)
	f.hook = memnet.Attached[intercept.Hook](f.cfg.Peers)
	for _, at := range f.cfg.Clients {
		f.grace = cmp.Or(f.grace, memnet.GraceOf(at.Network))
		if f.pace == nil { // a standalone server may have no network for peers
			f.pace = memnet.Pace(at.Network)
		}
	}
	if f.hook != nil {
		f.hook.Started(f.cfg.ID, expire)
	}
}
