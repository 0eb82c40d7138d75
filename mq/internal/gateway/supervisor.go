package gateway

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// startWait is how long the start of a gateway waits for the cluster.
const startWait = 3 * time.Second

// Backoff paces the attempts to reach the cluster.
var Backoff = retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}

// Backend is all that a gateway has for the life of one ZooKeeper session.
type Backend interface {
	// Open connects and loads. Close follows, also after an error.
	Open() error
	// Context ends, with the reason as its cause, when the backend has failed or its gateway has ended.
	Context() context.Context
	// Close ends the backend's connections, and does not wait for its goroutines.
	Close()
	// Wait returns when the backend's goroutines have ended.
	Wait()
}

// Supervisor keeps a backend open. All methods are safe for concurrent use.
type Supervisor[B Backend] struct {
	protocol string
	log      *slog.Logger
	create   func() B
	running  sync.WaitGroup

	mu struct {
		sync.Mutex
		backend B
		err     error         // why there is no backend
		changed chan struct{} // closed and replaced when backend or err changes
	}
}

// NewSupervisor returns a supervisor of the backends that create returns. protocol is a name for the log.
func NewSupervisor[B Backend](protocol string, log *slog.Logger, create func() B) *Supervisor[B] {
	s := &Supervisor[B]{protocol: protocol, log: log, create: create}
	s.mu.err = errors.New("connecting to the cluster")
	s.mu.changed = make(chan struct{})
	return s
}

// Start opens one backend after another in the background, until ctx ends. Their contexts must end with ctx.
func (s *Supervisor[B]) Start(ctx context.Context) { s.running.Go(func() { s.run(ctx) }) }

// Wait returns when the context of Start has ended, and so have the goroutines of all backends.
func (s *Supervisor[B]) Wait() { s.running.Wait() }

func (s *Supervisor[B]) run(ctx context.Context) {
	var none B
	for failures := 1; ctx.Err() == nil; failures++ {
		b := s.create()
		opened, err := s.serve(b)
		if opened {
			failures = 1
		}
		s.set(none, err)
		if ctx.Err() == nil {
			s.log.Warn("the "+s.protocol+" gateway cannot serve clients, and connects to the cluster again", "err", err,
				"cure", Cure(err))
		}
		b.Close()
		s.running.Go(b.Wait) // a hook that blocks in a closed backend must not delay the next one
		_ = retry.Sleep(ctx, Backoff.Delay(failures))
	}
}

// serve opens a backend, and offers it to clients until it fails. The error says why it has not opened, or has ended.
func (s *Supervisor[B]) serve(b B) (opened bool, _ error) {
	if err := b.Open(); err != nil {
		return false, err
	}
	s.set(b, nil)
	s.log.Info("the " + s.protocol + " gateway serves clients")
	<-b.Context().Done()
	return true, context.Cause(b.Context())
}

func (s *Supervisor[B]) set(b B, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.mu.changed)
	s.mu.backend = b
	s.mu.err = err
	s.mu.changed = make(chan struct{})
}

// Current returns the backend, or else the zero value and why there is none.
func (s *Supervisor[B]) Current() (B, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.backend, s.mu.err
}

// Await returns the backend. If ctx ends first or waiting is of no use, it returns why there is none.
func (s *Supervisor[B]) Await(ctx context.Context) (B, error) {
	for {
		s.mu.Lock()
		b := s.mu.backend
		err := s.mu.err
		changed := s.mu.changed
		s.mu.Unlock()
		if err == nil || isPermanent(err) {
			return b, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return b, err
		}
	}
}

// AwaitStart waits up to 3 s for the first backend. It returns an error only if the start must fail: ctx has ended, or
// the cluster refuses the configuration.
func (s *Supervisor[B]) AwaitStart(ctx context.Context) error {
	wait, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	if _, err := s.Await(wait); isPermanent(err) || ctx.Err() != nil {
		return err
	}
	return nil
}

// isPermanent reports whether a failure to open a backend comes from the configuration, so that the start must fail.
// Errors that a Kafka client can cause by altering the gateway's topics are not listed. The same process may host the
// brokers, and must start so that an operator can repair the topics.
func isPermanent(err error) bool {
	return slices.ContainsFunc([]error{
		zk.ErrAuthFailed, zk.ErrNoAuth, zk.ErrInvalidACL, zk.ErrSessionRequiresSASL, zk.ErrUnimplemented,
		mq.ErrSASLAuthenticationFailed, mq.ErrUnsupportedSASLMechanism, mq.ErrTopicAuthorizationFailed,
		mq.ErrClusterAuthorizationFailed, mq.ErrInvalidConfig, mq.ErrInvalidTopicException,
	}, func(known error) bool { return errors.Is(err, known) })
}

// WatchSession returns when a ZooKeeper session has ended or has been disconnected for its whole timeout, or when ctx
// ends. The error says which. It probes the ensemble's leader, because the client takes two thirds of the session's
// timeout to notice a silent server, and longer if the server itself is cut off.
func WatchSession(ctx context.Context, client *zk.Client) error {
	for ctx.Err() == nil {
		select {
		case <-client.WhileConnected().Done():
		case <-time.After(client.SessionTimeout() / 5):
		case <-ctx.Done():
		}

		probeStart := time.Now()
		probing, cancel := context.WithTimeout(ctx, client.SessionTimeout())
		_ = client.Sync(probing, "/") // the client's state tells the outcome
		cancel()
		// If the client has no connection now, give it the rest of the session's timeout to find one.
		for retry.Sleep(ctx, 10*time.Millisecond) == nil && client.State() != zk.StateConnected {
			if client.State().Final() || time.Since(probeStart) > client.SessionTimeout() {
				return errors.New("the ZooKeeper session is lost")
			}
		}
	}
	return context.Cause(ctx)
}
