package recipes

import (
	"context"
	"log/slog"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/zk"
)

// Registrar keeps an instance in a Registry through outages and expired sessions, and when another client deletes its
// znode. It has sessions of its own.
type Registrar struct {
	// ACL is the ACL of the znodes that the recipe creates. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL
	// Logger gets the errors after which Run tries again, and a long wait for an ID that another session holds. Nil:
	// slog.Default for the errors, and the client's logger for the wait.
	Logger *slog.Logger

	connect     func(context.Context) (*zk.Client, error)
	path        string
	loadChanged chan struct{} // capacity 1

	mu struct {
		sync.Mutex
		instance Instance
	}
}

// NewRegistrar returns a Registrar of an instance in the Registry at path. It calls connect for each session, and
// closes the client afterwards.
func NewRegistrar(connect func(context.Context) (*zk.Client, error), path string, in Instance) *Registrar {
	r := &Registrar{connect: connect, path: path, loadChanged: make(chan struct{}, 1)}
	r.mu.instance = in
	return r
}

// Run keeps the instance registered until ctx ends. Then it removes the instance and returns ctx's error. If no server
// is reachable, Run gives up after a second or two, and the instance disappears when its session expires. Run returns
// earlier only with an error that a retry cannot fix: a bad instance, path or configuration, a refused credential, a
// denying ACL, or zk.ErrClosed from connect.
func (r *Registrar) Run(ctx context.Context) error {
	if _, _, err := encodeInstance(r.path, r.instance()); err != nil {
		return err
	}
	return newSessionRunner(r.connect, r.Logger, r.path).run(ctx, func(c *zk.Client) func(context.Context) error {
		registry := NewRegistry(c, r.path)
		registry.ACL = r.ACL
		registry.ephemerals.log = r.Logger
		return func(ctx context.Context) error { return r.register(ctx, registry) }
	})
}

// register registers the instance, and records its loads until the registration is lost.
func (r *Registrar) register(ctx context.Context, registry *Registry) error {
	registration, err := registry.Register(ctx, r.instance())
	if err != nil {
		return err
	}
	defer registration.Release(ctx) // after a failure it goes on in the background
	for {
		select {
		case <-r.loadChanged:
			if err := retryTransient(ctx, func() error { return registration.SetLoad(ctx, r.instance().Load) }); err != nil {
				return err
			}
		case <-registration.ended():
			return registration.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// SetLoad sets how busy the instance is, in this registration and in later ones. It does not wait: Run records the
// newest load as soon as it can. It refuses a load that is not a finite number.
func (r *Registrar) SetLoad(load float64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	in := r.mu.instance
	in.Load = load
	if _, _, err := encodeInstance(r.path, in); err != nil {
		return err
	}
	r.mu.instance = in
	wake.Up(r.loadChanged)
	return nil
}

func (r *Registrar) instance() Instance {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.instance
}
