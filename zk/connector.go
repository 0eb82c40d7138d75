package zk

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
)

// releaseWait is how long Connector.Shutdown gives the holder of a session to stop its work.
const releaseWait = 3 * time.Second

// Connector hands out sessions with the ensemble that [Open] has opened, and owns the server that Open has started. Its
// methods are safe for concurrent use. Close the Connector after the functions that use it have returned. Its sessions
// and their recipes end with it, and need no Close of their own.
type Connector struct {
	cfg     ClientConfig
	server  *Server   // nil for a zk:// address, whose servers run elsewhere
	started stoppable // the server or its ensemble; nil for zk://

	// open ends when no more sessions are handed out. Its cause is the error of Connect from then on.
	open     context.Context
	stopOpen context.CancelCauseFunc
	// graceful ends when the Connector stops waiting for the program to close its sessions.
	graceful     context.Context
	stopGraceful context.CancelFunc

	mu       sync.Mutex     // held to end open and to add to sessions, so that no session is added during sessions.Wait
	sessions sync.WaitGroup // one call of supervise for each session
}

type stoppable interface {
	Shutdown(context.Context) error
	Close() error
}

func newConnector(cfg ClientConfig, server *Server, started stoppable) *Connector {
	c := &Connector{cfg: cfg, server: server, started: started}
	c.open, c.stopOpen = context.WithCancelCause(context.Background())
	c.graceful, c.stopGraceful = context.WithCancel(context.Background())
	if server != nil && len(cfg.Servers) == 1 {
		go c.endWithServer()
	}
	return c
}

// endWithServer ends the sessions if their only server ends, since they would wait for it for ever.
func (c *Connector) endWithServer() {
	select {
	case <-c.open.Done():
	case <-c.server.Done():
		c.stopGraceful()
		c.refuse(fmt.Errorf("%w: its server has stopped: %w", ErrClosed, c.server.Err()))
	}
}

// Connect starts a new session, as the function [Connect] does, and creates the chroot if that is missing. No call,
// watch or lock of another session carries over to it. Pass this method to recipes.NewSharedSession, NewLeaderSelector,
// NewRegistrar or RunSessions, which start a new session when the old one expires.
//
// After Shutdown or Close it returns ErrClosed. If the server has stopped by itself, the error wraps the server's too.
func (c *Connector) Connect(ctx context.Context) (*Client, error) {
	if err := context.Cause(c.open); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.open, cancel)()

	session, err := c.connect(ctx)
	if err != nil && c.open.Err() != nil {
		return nil, context.Cause(c.open)
	}
	return session, err
}

func (c *Connector) connect(ctx context.Context) (*Client, error) {
	session, err := Connect(ctx, c.cfg)
	if err != nil {
		return nil, err
	}
	if err := c.ensureChroot(ctx, session); err != nil {
		_ = session.Close()
		return nil, fmt.Errorf("zk: creating the chroot %s: %w", escape.Brief(c.cfg.Chroot), err)
	}
	if !c.adopt(session) {
		_ = session.Close()
		return nil, ErrClosed
	}
	return session, nil
}

// ensureChroot creates a missing chroot. The session cannot reach above its own root, so a second client does that.
func (c *Connector) ensureChroot(ctx context.Context, session *Client) error {
	if session.cfg.Chroot == "" {
		return nil
	}
	_, err := session.Exists(ctx, "/")
	if errors.Is(err, ErrNoAuth) { // the chroot exists, and its children may have other ACLs
		return nil
	}
	if !errors.Is(err, ErrNoNode) {
		return err
	}

	outer, err := Connect(ctx, c.auxiliaryConfig())
	if err != nil {
		return err
	}
	defer outer.Close()
	if err := outer.EnsurePath(ctx, c.cfg.Chroot); err != nil {
		return err
	}
	return session.Sync(ctx, "/") // the session's server may not have applied the create yet
}

// auxiliaryConfig returns the configuration of a client that the program does not see.
func (c *Connector) auxiliaryConfig() ClientConfig {
	cfg := c.cfg
	cfg.Chroot = ""
	cfg.OnState = nil
	return cfg
}

// adopt makes the session end with the Connector. It returns false if the Connector has ended already.
func (c *Connector) adopt(session *Client) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open.Err() != nil {
		return false
	}
	c.sessions.Go(func() { c.supervise(session) })
	return true
}

// refuse makes Connect fail with cause from now on, and has supervise end the open sessions.
func (c *Connector) refuse(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopOpen(cause)
}

// supervise ends a session when the Connector ends. Closing the session would hand its locks on before their holders
// know. So supervise first ends only the client, which cancels the holders, and then waits for the program's Close.
func (c *Connector) supervise(session *Client) {
	select {
	case <-session.Done():
		return
	case <-c.open.Done():
	}

	session.Abandon()
	resumed := c.resume(session) // the abandoned client cannot close its session
	if resumed != nil {
		defer resumed.Close()
	}
	if resumed != nil && c.ownsNothing(resumed) {
		return
	}
	select {
	case <-session.closeCalled:
	case <-c.graceful.Done():
	}
}

// resume returns another client of an abandoned client's session, or nil if the session has ended or must expire.
func (c *Connector) resume(abandoned *Client) *Client {
	if c.server != nil && c.server.Err() != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	cfg := c.auxiliaryConfig()
	cfg.Session = new(abandoned.Session())
	resumed, _ := Connect(ctx, cfg)
	return resumed
}

// ownsNothing reports whether a session is known to have no ephemeral, and so no lock to hand on.
func (c *Connector) ownsNothing(session *Client) bool {
	ctx, cancel := context.WithTimeout(c.graceful, closeWait)
	defer cancel()
	if err := session.Sync(ctx, "/"); err != nil {
		return false
	}
	paths, err := session.Ephemerals(ctx, "/")
	return err == nil && len(paths) == 0
}

// Server returns the server that Open has started, for its health, metrics and backups, or nil for a zk:// address and
// on an unlisted host. If a directory has several servers, it returns the first.
func (c *Connector) Server() *Server { return c.server }

// Shutdown closes the sessions that are still open, and then stops the server gracefully. The sessions lose their locks
// and leaderships at once. Other clients can acquire those as soon as the program has closed the session, or else after
// 3 s. Recipes that outlive a session, such as LeaderSelector, close it when their function has returned. Shutdown does
// not wait for a session without ephemeral znodes. If ctx ends first, Shutdown continues like Close.
func (c *Connector) Shutdown(ctx context.Context) error {
	releasing, cancel := context.WithTimeout(ctx, releaseWait)
	defer cancel()
	context.AfterFunc(releasing, c.stopGraceful)

	c.refuse(ErrClosed)
	c.sessions.Wait()
	if c.started == nil {
		return nil
	}
	return c.started.Shutdown(ctx)
}

// Close closes the sessions and stops the server, without waiting for the code that uses the sessions. It may be called
// again, and after Shutdown.
func (c *Connector) Close() error {
	c.stopGraceful()
	c.refuse(ErrClosed)
	c.sessions.Wait()
	if c.started == nil {
		return nil
	}
	return c.started.Close()
}
