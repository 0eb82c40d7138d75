package server

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// diskCure is the cure that is logged with a write that fails or hangs.
const diskCure = "check the free space, the load and the health of the server's disk"

// env holds the values that all parts of a server share. It refers to none of the parts, so a test can build one part
// on an env alone.
type env struct {
	cfg     servercfg.Config
	started time.Time                 // the origin of every time that is called an uptime
	tree    atomic.Pointer[tree.Tree] // only the loop changes or replaces it
	pace    *beat.Pace                // slows the timers of an idle cluster; nil outside of tests
	grace   *memnet.Grace             // extends the timeouts of sessions; nil outside of tests
	members *membership.View
	log     *slog.Logger
	diskLog *slog.Logger    // log for the failures that a kill also causes; see untilKilled
	ctx     context.Context // ends when the server stops

	_ [64]byte // keeps the fields above, which every request reads, out of the cache lines that are written below

	goroutines   sync.WaitGroup
	sessionClock atomic.Int64 // in ns; see sessionMillis
	stats        stats.Counters
	inbox        mailbox
}

// newEnv returns an env with an empty tree. cfg must have its defaults.
func newEnv(ctx context.Context, cfg servercfg.Config, log *slog.Logger) *env {
	e := &env{cfg: cfg, log: log, ctx: ctx, started: time.Now(), members: membership.NewView(cfg.Servers)}
	e.diskLog = slog.New(untilKilled{log.Handler(), cfg.Killed})
	e.inbox.wake = make(chan struct{}, 1)
	e.tree.Store(tree.New(cfg.TreeConfig()))
	return e
}

// sessionMillis returns the session clock, in ms. It advances with the loop's ticks, so a server that was stalled does
// not expire clients that it could not hear.
func (e *env) sessionMillis() int64 { return time.Duration(e.sessionClock.Load()).Milliseconds() }

// untilKilled silences a log once a test has killed the server, because all writes are then expected to fail.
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
