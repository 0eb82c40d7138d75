package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/intercept"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

var errInjected = errors.New("zk: a test has injected a fault")

// describe returns a request without its operations.
func (c *conn) describe(op jute.OpCode, session int64) *intercept.Request {
	host, _, _ := net.SplitHostPort(c.stats.remote)
	return &intercept.Request{Server: c.s.cfg.ID, Session: session, Host: host, Type: op}
}

// interceptHello shows a handshake to the test's hook, if there is one. It returns false if the connection is to end.
func (s *Server) interceptHello(c *conn, hello *jute.ConnectRequest) bool {
	if s.hook == nil || !s.hook.Watching() {
		return true
	}
	r := c.describe(jute.OpCreateSession, hello.SessionID)
	r.Ops = []jute.Op{{Type: r.Type}}
	decide := s.hook.Intercept(r)
	return decide == nil || !decide(c.ctx).Drop
}

// intercept shows a request to the test's hook, and reports whether that has dealt with it.
func (q *requestReader) intercept(h *jute.RequestHeader, body *jute.Reader) (taken bool, err error) {
	c := q.c
	if !c.s.hook.Watching() {
		return false, nil
	}
	r := c.describe(h.Op, c.session)
	r.Ops = operations(h.Op, slices.Clone(body.Rest()))
	decide := c.s.hook.Intercept(r)
	if decide == nil {
		return false, nil
	}
	if !q.awaitSent() {
		return true, errClosing
	}
	switch v := decide(c.ctx); {
	case v.Drop:
		return true, errInjected
	case v.Lose:
		c.closeOutput()
		_ = q.dispatch(*h, *body) // the connection ends anyway
		q.flush()
		c.waitIdle()
		return true, errInjected
	case v.Code == jute.CodeOK:
		return false, nil
	case h.Op == jute.OpMulti && v.At >= 0:
		c.reply(h.Xid, jute.CodeOK, failedMulti(len(r.Ops), v))
	default:
		c.reply(h.Xid, v.Code, nil)
	}
	return true, nil
}

// awaitSent waits until the replies to all earlier requests are written. It returns false if the connection ends first.
func (q *requestReader) awaitSent() bool {
	q.flush()
	for c := q.c; c.waitIdle(); {
		c.flush(true)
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
	r, op := jute.NewReader(body), jute.Op{}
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

// failedMulti returns the results of a multi of which one operation has failed.
func failedMulti(ops int, v intercept.Verdict) *jute.MultiResponse {
	results := slices.Repeat([]jute.OpResult{{Type: jute.OpError}}, ops)
	results[v.At].Err = v.Code
	for i := v.At + 1; i < ops; i++ {
		results[i].Err = jute.CodeRuntimeInconsistency
	}
	return &jute.MultiResponse{Results: results}
}

// joinTest takes what a test has attached to the server's network.
func (s *Server) joinTest(expire func(ctx context.Context, session int64) bool) {
	s.pace, s.hook = memnet.Pace(s.cfg.Peers), memnet.Attached[intercept.Hook](s.cfg.Peers)
	for _, at := range s.cfg.Clients {
		if s.pace == nil { // a standalone server may have no network for peers
			s.pace = memnet.Pace(at.Network)
		}
	}
	if s.hook != nil {
		s.hook.Started(s.cfg.ID, expire)
	}
}

// untilKilled is the log of a server's store. The writes of a server that a test has killed fail, which is no news.
type untilKilled struct {
	slog.Handler
	killed *atomic.Bool // may be nil
}

// Enabled implements slog.Handler.
func (h untilKilled) Enabled(ctx context.Context, level slog.Level) bool {
	return (h.killed == nil || !h.killed.Load()) && h.Handler.Enabled(ctx, level)
}

// WithAttrs implements slog.Handler.
func (h untilKilled) WithAttrs(attrs []slog.Attr) slog.Handler {
	return untilKilled{h.Handler.WithAttrs(attrs), h.killed}
}
