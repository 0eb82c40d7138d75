package server

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// env holds the values that all parts of a server share. It refers to none of the parts, so a test can build one part
// on an env alone.
type env struct {
	cfg        servercfg.Config
	log        *slog.Logger
	ctx        context.Context // ends when the server stops
	goroutines sync.WaitGroup
	pace       *beat.Pace // nil outside of tests

	started      time.Time    // the origin of every time that is called an uptime
	sessionClock atomic.Int64 // in ns; see now

	tree    atomic.Pointer[tree.Tree] // only the loop changes or replaces it
	members *membership.View
	inbox   mailbox
	stats   stats.Counters
}

// newEnv returns an env with an empty tree. cfg must have its defaults.
func newEnv(ctx context.Context, cfg servercfg.Config, log *slog.Logger) *env {
	e := &env{cfg: cfg, log: log, ctx: ctx, started: time.Now(), members: membership.NewView(cfg.Servers)}
	e.inbox.wake = make(chan struct{}, 1)
	e.tree.Store(tree.New(cfg.TreeConfig()))
	return e
}

// now returns the session clock, in ms. It advances with the loop's ticks, so a server that was stalled does not expire
// clients that it could not hear.
func (e *env) now() int64 { return time.Duration(e.sessionClock.Load()).Milliseconds() }
