package recipes

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/zk"
)

// SharedSession gives a whole program one client, and a new one when that client's session has expired.
//
// Nothing carries over to the new client: no ephemeral, watch, lock or call. A call that has failed on the old client
// is not repeated. [NewLastingCache], [NewLastingService] and [RateLimiter] go on from one client to the next.
type SharedSession struct {
	// Logger gets the errors of connect after which it is called again. Nil: slog.Default.
	Logger *slog.Logger

	connect    func(context.Context) (*zk.Client, error)
	lifetime   context.Context // ends at Close
	cancel     context.CancelFunc
	connecting sync.WaitGroup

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

// NewSharedSession makes a SharedSession that calls connect for each session, first when a client is needed. connect
// may be the method Connect of a zk.Connector, or ConnectZookeeper of an mq.Client. Close it.
func NewSharedSession(connect func(context.Context) (*zk.Client, error)) *SharedSession {
	s := &SharedSession{connect: connect}
	s.lifetime, s.cancel = context.WithCancel(context.Background())
	return s
}

// Client returns the current client, and waits while that has no connection. It is cheap: call it for each piece of
// work, and do not keep the result. The client is shared, so do not close it, and do not pass this method to
// LeaderSelector, Registrar or RunSessions, which would.
//
// Client fails when ctx ends, or with an error that a retry cannot cure: a bad configuration, a refused credential, or
// zk.ErrClosed from connect or after Close.
func (s *SharedSession) Client(ctx context.Context) (*zk.Client, error) {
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
func awaitConnection(ctx context.Context, c *zk.Client) bool {
	if c.State() == zk.StateConnected {
		return true
	}

	changed := make(chan struct{}, 1)
	stop := c.WatchState(func(zk.State) { wake.Up(changed) })
	defer stop()
	for c.State() == zk.StateConnecting {
		select {
		case <-changed:
		case <-c.Done():
		case <-ctx.Done():
			return false
		}
	}
	return !c.State().Final()
}

// replaceClient runs an attempt.
func (s *SharedSession) replaceClient(attempt *connectAttempt) {
	var c *zk.Client
	attempt.err = errors.New("recipes: connect has ended its goroutine") // as a test's FailNow does
	defer func() {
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
		c, err := s.connect(s.lifetime)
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

// Close closes the current client, which releases what it holds, and returns that call's error. The recipes on the
// SharedSession end with zk.ErrClosed. Closing again does nothing.
func (s *SharedSession) Close() error {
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
