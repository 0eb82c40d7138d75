package zktest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/zk/internal/intercept"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// hook applies a test's injected faults. Servers pass clients' requests to Intercept. It returns nil to let a request
// pass, or a function that may block and then tells the server what to do with the request.
type hook struct {
	faults        inject.Set[*Request, effect]
	leaveIdleMode func() // restores the periodic timers, which idle servers slow down in a synctest bubble

	mu sync.Mutex
	// expires has each server's function that ends a session, and reports whether the server knew the session.
	expires map[int64]func(ctx context.Context, session int64) bool
}

// Started implements intercept.Hook.
func (h *hook) Started(server int64, expire func(context.Context, int64) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.expires[server] = expire
}

// Watching implements intercept.Hook.
func (h *hook) Watching() bool { return h.faults.Armed() }

// Intercept implements intercept.Hook.
func (h *hook) Intercept(in *intercept.Request) func(context.Context) intercept.Verdict {
	if in.Host == ownHost { // faults spare this package's own requests, such as those of Put
		return nil
	}
	r := &Request{Server: in.Server, Session: in.Session, Op: opOf(in.Type)}
	for _, op := range in.Ops {
		if r.Op == Multi {
			r.Ops = append(r.Ops, Request{Server: r.Server, Session: r.Session, Op: opOf(op.Type), Path: op.Path, Data: op.Data})
		} else {
			r.Path = op.Path
			r.Data = op.Data
		}
	}

	hit := h.faults.Hit(r)
	if hit == nil {
		return nil
	}
	h.leaveIdleMode()
	return func(ctx context.Context) intercept.Verdict {
		f := hit.Effect
		ctxEnded := !hit.Pause(ctx) // waits out the fault's Delay and Hold
		if f.Expire {
			h.expireAt(ctx, r.Server, r.Session)
		}
		return intercept.Verdict{Drop: ctxEnded || f.Drop || f.Expire, Lose: f.LoseResponse, Code: jute.Code(f.Err), At: f.indexInMulti(r)}
	}
}

// expirePause is the time between two attempts to end a session.
const expirePause = 5 * time.Millisecond

// expireAt keeps ending a session until one particular server no longer knows it, or until ctx ends.
func (h *hook) expireAt(ctx context.Context, server, session int64) {
	for ctx.Err() == nil && slices.Contains(h.expire(ctx, session), server) {
		_ = retry.Sleep(ctx, expirePause)
	}
}

// expire asks all servers to end a session, and returns those that still knew it.
func (h *hook) expire(ctx context.Context, session int64) (servers []int64) {
	h.mu.Lock()
	expires := maps.Clone(h.expires)
	h.mu.Unlock()
	for server, expire := range expires {
		if expire(ctx, session) {
			servers = append(servers, server)
		}
	}
	return servers
}
