package recipes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/zk"
)

// SharedSession gives a whole program one client, and replaces that client when its session has expired.
//
// No ephemeral, watch or lock carries over to the new client, and a call that has failed on the old client is not
// repeated. [NewLastingConfigWatch], [NewLastingCache], [NewLastingService] and [RateLimiter] continue on the new
// client by themselves.
type SharedSession struct {
	// Logger receives the errors of connect that are retried. Nil: slog.Default.
	Logger *slog.Logger

	connect    func(context.Context) (*zk.Client, error)
	lifetime   context.Context // ends at Close
	cancel     context.CancelFunc
	connecting sync.WaitGroup

	slotQueues slotQueues // the callers of RateLimiter.Wait

	mu struct {
		sync.Mutex
		client  *zk.Client      // the newest one, which may have ended; nil before the first
		attempt *connectAttempt // nil unless one is running
	}
}

// connectAttempt is the search for a new client. It runs in the background, so that it serves all callers, and outlasts
// those with short deadlines.
type connectAttempt struct {
	done chan struct{}
	err  error // set before done is closed
}

// NewSharedSession returns a SharedSession that calls connect for each session, the first time when a client is needed.
// connect may be the method Connect of a zk.Connector, or ConnectZookeeper of an mq.Client. The SharedSession and its
// recipes then end with that Connector or Client, and need no Close. With any other function, the caller must close the
// SharedSession.
func NewSharedSession(connect func(context.Context) (*zk.Client, error)) *SharedSession {
	s := &SharedSession{connect: connect}
	s.lifetime, s.cancel = context.WithCancel(context.Background())
	return s
}

// validate returns an error unless NewSharedSession has made s. s may be nil.
func (s *SharedSession) validate() error {
	if s == nil || s.lifetime == nil {
		return fmt.Errorf("%w: the SharedSession is nil, or was not made by NewSharedSession", zk.ErrBadArguments)
	}
	return nil
}

// Client returns the current client, and waits while that client has no connection. It is cheap, and may be called
// from a callback: call it for each piece of work, and do not keep the result. The client is shared, so do not close
// it. Do not pass this method to LeaderSelector, Registrar or RunSessions either, because they close their clients.
//
// Client fails when ctx ends, or with an error that a retry cannot fix: a bad configuration, a refused credential, or
// zk.ErrClosed from connect or after Close.
func (s *SharedSession) Client(ctx context.Context) (*zk.Client, error) {
	if err := s.validate(); err != nil {
		return nil, err
	}

	for ctx.Err() == nil {
		c, attempt, err := s.current()
		if err != nil {
			return nil, err
		}
		if c != nil {
			if awaitConnection(ctx, c) {
				return c, nil
			}
			continue
		}

		select {
		case <-attempt.done:
			if attempt.err != nil {
				return nil, attempt.err
			}
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

// current returns the client unless it has ended, and otherwise the attempt to replace it.
func (s *SharedSession) current() (*zk.Client, *connectAttempt, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lifetime.Err() != nil {
		return nil, nil, zk.ErrClosed
	}
	if c := s.mu.client; c != nil && !c.State().Final() {
		return c, nil, nil
	}

	if s.mu.attempt == nil {
		attempt := &connectAttempt{done: make(chan struct{})}
		s.mu.attempt = attempt
		s.connecting.Go(func() { s.replaceClient(attempt) })
	}
	return nil, s.mu.attempt, nil
}

// awaitConnection waits until c has a connection. It returns false if c or ctx ends first.
//
// It waits with a read, whose result does not matter. Client.WatchState would not do: if the caller is a callback, the
// change of state is queued behind it.
func awaitConnection(ctx context.Context, c *zk.Client) bool {
	for c.State() == zk.StateConnecting {
		_, err := c.Exists(ctx, "/")
		if errors.Is(err, zk.ErrClosed) { // the client refuses requests, but its state may not be final yet
			select {
			case <-c.Done():
			case <-ctx.Done():
			}
		}
		if ctx.Err() != nil {
			return false
		}
	}
	return !c.State().Final()
}

// replaceClient runs an attempt. If connect panics or exits its goroutine, the waiting callers get an error.
func (s *SharedSession) replaceClient(attempt *connectAttempt) {
	var c *zk.Client
	attempt.err = errors.New("recipes: connect has exited its goroutine") // as a test's FailNow does
	defer func() {
		if value := recover(); value != nil {
			attempt.err = fmt.Errorf("recipes: connect has panicked: %v\n%s", value, debug.Stack())
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.client = cmp.Or(c, s.mu.client) // Close must reach the last client, for which a zk.Connector may wait
		s.mu.attempt = nil
		close(attempt.done)
	}()
	c, attempt.err = s.connectWithRetries()
}

func (s *SharedSession) connectWithRetries() (*zk.Client, error) {
	log, stopLog := loglimit.Wrap(cmp.Or(s.Logger, slog.Default()))
	defer stopLog()

	for failures := 1; s.lifetime.Err() == nil; failures++ {
		c, err := callConnect(s.lifetime, s.connect)
		if err == nil {
			err = c.Err()
		}
		switch {
		case err == nil:
			return c, nil
		case s.lifetime.Err() != nil:
			return nil, zk.ErrClosed
		case isPermanent(err), errors.Is(err, zk.ErrClosed):
			return nil, err
		}
		warnOfRetry(log, err)
		pauseAfter(s.lifetime, failures)
	}
	return nil, zk.ErrClosed
}

// interruptions are the errors of a call that may succeed on the next connection, or in the next session.
var interruptions = []error{zk.ErrConnectionLoss, zk.ErrNotReadOnly, zk.ErrSessionExpired, zk.ErrAuthFailed, zk.ErrClosed}

// repeat calls fn with the current client, and again after each interruption. fn must be safe to repeat.
func (s *SharedSession) repeat(ctx context.Context, fn func(*zk.Client) error) error {
	for {
		c, err := s.Client(ctx)
		if err != nil {
			return err
		}
		err = fn(c)
		if !slices.ContainsFunc(interruptions, func(cause error) bool { return errors.Is(err, cause) }) {
			return err
		}

		select {
		case <-time.After(retryPause):
		case <-c.Done():
		case <-ctx.Done(): // Client returns its error
		}
	}
}

// Close closes the current client, which releases its locks, and returns the error of that client's Close. The recipes
// on the SharedSession end with zk.ErrClosed. Closing again does nothing.
func (s *SharedSession) Close() error {
	if err := s.validate(); err != nil {
		return err
	}

	s.mu.Lock()
	s.cancel() // under the lock, so that no attempt begins during the wait
	s.mu.Unlock()
	s.connecting.Wait()

	s.mu.Lock()
	c := s.mu.client
	s.mu.Unlock()
	if c == nil {
		return nil
	}
	return c.Close()
}
