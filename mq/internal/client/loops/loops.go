// Package loops tracks what a client's stop must end, and how far that stop has come. Package mq has the stop's steps.
//
// A loop is a running call that passes work to the program's code: Receive, Messages, Handle, Records or a transaction.
// Shutdown waits for it. A child is an open producer, consumer, queue or relay, which Close closes.
package loops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/loopstate"
	"github.com/vivarium-go/vivarium/mq/internal/client/callback"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Child is a producer, consumer, queue or relay.
type Child interface{ Close() error }

// Set holds the loops and the children of one client. All methods are safe for concurrent use, and call nothing that
// takes another lock of the client.
type Set struct {
	log       *slog.Logger    // for the handlers' contexts
	connected context.Context // ends when the client can no longer talk to brokers

	untilShutdown context.Context
	endAccepting  context.CancelFunc // ends untilShutdown
	closed        atomic.Bool        // changes under mu
	nodeErr       atomic.Pointer[error]

	mu struct {
		sync.Mutex
		children     map[Child]*callback.Runner // with the callbacks that the child's Close waits for
		running      map[*Loop]struct{}
		loopsStopped bool
	}
}

// NewSet returns the set of a client that can talk to its brokers until ctx ends.
func NewSet(ctx context.Context, log *slog.Logger) *Set {
	s := &Set{log: log, connected: ctx}
	s.untilShutdown, s.endAccepting = context.WithCancel(context.Background())
	s.mu.children = map[Child]*callback.Runner{}
	s.mu.running = map[*Loop]struct{}{}
	return s
}

// Loop is a running loop.
type Loop struct {
	Name   string // for the error of Shutdown
	Source Child  // the queue or consumer that the loop reads; nil for Producer.Transact

	// IntakeCtx ends when the loop must take no more work, and HandlerCtx when its running handlers must give up. Both
	// end with the caller's context.
	IntakeCtx, HandlerCtx      context.Context
	StopIntake, CancelHandlers context.CancelFunc

	set   *Set
	done  chan struct{}
	entry callback.Entry
}

// Begin adds a loop that runs on the calling goroutine, and that the caller must end. After StopLoops, the new loop's
// intake has ended already.
func (s *Set) Begin(ctx context.Context, name string, source Child) *Loop {
	l := &Loop{Name: name, Source: source, set: s, done: make(chan struct{})}
	l.entry.Enter(l)
	ctx = context.WithValue(ctx, s, l) // for GaveContext
	l.HandlerCtx, l.CancelHandlers = context.WithCancel(loglimit.NewContext(ctx, s.log))
	l.IntakeCtx, l.StopIntake = context.WithCancel(l.HandlerCtx)

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.loopsStopped {
		l.StopIntake()
	}
	s.mu.running[l] = struct{}{}
	if source != nil {
		loopstate.Reach(ctx)
	}
	return l
}

// End removes the loop. Any goroutine may call it, once.
func (l *Loop) End() {
	l.CancelHandlers()
	close(l.done)
	l.entry.Leave()

	l.set.mu.Lock()
	defer l.set.mu.Unlock()
	delete(l.set.mu.running, l)
}

// Done is closed when the loop has ended.
func (l *Loop) Done() <-chan struct{} { return l.done }

// Sources returns the queues and consumers that the running loops read.
func (s *Set) Sources() map[Child]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sources := map[Child]bool{}
	for l := range s.mu.running {
		if l.Source != nil {
			sources[l.Source] = true
		}
	}
	return sources
}

// GaveContext reports whether ctx derives from a handler's context, on whichever goroutine it is used.
func (s *Set) GaveContext(ctx context.Context) bool { return ctx.Value(s) != nil }

// CalledFromLoop reports whether the calling goroutine is inside one of the loops.
func (s *Set) CalledFromLoop() bool {
	return slices.ContainsFunc(callback.Roles[Loop](), func(l *Loop) bool { return l.set == s })
}

// CalledFromHandler reports whether the caller is one of the client's handlers, loop bodies or callbacks.
func (s *Set) CalledFromHandler() bool {
	if s.CalledFromLoop() {
		return true
	}
	current := callback.Current()

	s.mu.Lock()
	defer s.mu.Unlock()
	return current != nil && slices.Contains(slices.Collect(maps.Values(s.mu.children)), current)
}

// AddChild registers a child, with the callbacks that its Close waits for. It fails if the client is closed.
func (s *Set) AddChild(child Child, callbacks *callback.Runner) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed.Load() {
		return kerr.ErrClosed
	}
	s.mu.children[child] = callbacks
	return nil
}

// RemoveChild removes a child, which the client then no longer closes.
func (s *Set) RemoveChild(child Child) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.children, child)
}

// ChildCount returns the number of children.
func (s *Set) ChildCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.children)
}

// Children returns the children of one type.
func (s *Set) Children[T Child]() (children []T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for child := range s.mu.children {
		if typed, ok := child.(T); ok {
			children = append(children, typed)
		}
	}
	return children
}

// BeginShutdown passes the children to plan, which must take no lock, and ends UntilShutdown before another is added.
// It returns false if another Shutdown or a Close came first.
func (s *Set) BeginShutdown(plan func([]Child)) (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Closed() || s.Stopping() {
		return false
	}
	plan(slices.Collect(maps.Keys(s.mu.children)))
	s.endAccepting()
	return true
}

// StopLoops keeps later loops from taking work, and returns those that are running.
func (s *Set) StopLoops() []*Loop {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.loopsStopped = true
	return slices.Collect(maps.Keys(s.mu.running))
}

// BeginClose refuses further children, and returns those that the caller must close. It returns false if another Close
// came first.
func (s *Set) BeginClose() (_ map[Child]*callback.Runner, first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed.Swap(true) {
		return nil, false
	}
	return maps.Clone(s.mu.children), true
}

// NodeStopped records that the client's node has stopped by itself, and ends UntilShutdown.
func (s *Set) NodeStopped(cause error) {
	s.nodeErr.Store(new(fmt.Errorf("%w: its node has stopped: %w", kerr.ErrClosed, cause)))
	s.endAccepting()
}

// NodeErr returns nil unless the client's node has stopped by itself.
func (s *Set) NodeErr() error {
	if err := s.nodeErr.Load(); err != nil {
		return *err
	}
	return nil
}

// UntilShutdown returns a context that ends when Shutdown begins.
func (s *Set) UntilShutdown() context.Context { return s.untilShutdown }

// Stopping reports whether Shutdown has begun.
func (s *Set) Stopping() bool { return s.untilShutdown.Err() != nil }

// Closed reports whether Close has begun.
func (s *Set) Closed() bool { return s.closed.Load() }

// StopHasBegun reports whether Shutdown or Close has begun, or the client's cluster has ended.
func (s *Set) StopHasBegun() bool { return s.Stopping() || s.Closed() || s.connected.Err() != nil }

// ShutdownCovers reports whether Shutdown has begun, and has yet to close the child.
func (s *Set) ShutdownCovers(child Child) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, isChild := s.mu.children[child]
	return isChild && s.Stopping() && !s.Closed()
}

// IgnoreClosedInShutdown returns a loop's error, or nil if the error only says that Shutdown has closed something. If
// the client's node has stopped by itself, it returns the node's error in either case.
func (s *Set) IgnoreClosedInShutdown(err error) error {
	if nodeErr := s.NodeErr(); nodeErr != nil {
		return nodeErr
	}
	if s.Stopping() && errors.Is(err, kerr.ErrClosed) {
		return nil
	}
	return err
}

// StopCause is the cause with which the client's stop ends the context of a run's main, or of Go's functions.
type StopCause struct {
	Signal <-chan struct{} // closed when the context of the run itself ends; nil for Go's functions
}

func (StopCause) Error() string { return "mq: the client stops" }

func (StopCause) Unwrap() error { return kerr.ErrClosed }
