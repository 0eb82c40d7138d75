package zksession

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Config is what a View needs from its broker.
type Config struct {
	Broker *brokercfg.Config
	Dialer *peer.Dialer
	// Random returns a new source of randomness.
	Random func() *rand.Rand
	// JoinCluster is given the cluster's id at the beginning of each session. An error ends that session.
	JoinCluster func(id string) error
	// Changed is called after each new image, with the names of the topics that changed. It must not block.
	Changed func(before, after *metadata.Image, topics []string)
}

// View is a broker's view of its cluster: the newest image of the metadata, and the current session. Begin and End
// are for one goroutine at a time; the other methods are safe for concurrent use.
type View struct {
	cfg       Config
	ctx       context.Context // the broker's
	image     atomic.Pointer[metadata.Image]
	session   atomic.Pointer[Session]
	clusterID atomic.Pointer[string]
	rollback  rollbackDetector

	mu   sync.Mutex
	next chan struct{} // closed and replaced with each image
}

// NewView returns a view with an empty image and no session. Its sessions stop working when ctx ends.
func NewView(ctx context.Context, cfg Config) *View {
	v := &View{cfg: cfg, ctx: ctx, next: make(chan struct{})}
	v.rollback.newest = map[zklayout.Ref]seenZnode{}
	img, _ := metadata.NewBuilder().Image()
	v.image.Store(img)
	return v
}

// Image returns the newest image. Between sessions that is the last one of the session before.
func (v *View) Image() *metadata.Image { return v.image.Load() }

// Session returns the current session, or nil between sessions.
func (v *View) Session() *Session { return v.session.Load() }

// ClusterID returns the cluster's id. A session must have begun.
func (v *View) ClusterID() string { return *v.clusterID.Load() }

// Begin connects to the ensemble, reads the metadata and makes the new session the current one. The broker is not
// registered yet.
func (v *View) Begin(ctx context.Context) (*Session, error) {
	cfg := v.cfg.Broker
	c, err := Connect(ctx, cfg)
	if err != nil {
		return nil, err
	}

	s := &Session{view: v, cfg: cfg, ZK: c}
	s.incarnation.Store(zklayout.NoIncarnation)
	s.ctx, s.cancel = context.WithCancel(v.ctx)
	if err := v.join(ctx, s); err != nil {
		s.end(false)
		return nil, err
	}
	v.session.Store(s)
	return s, nil
}

// join checks the cluster's id, starts a new session's metadata reader, and waits for its first image.
func (v *View) join(ctx context.Context, s *Session) error {
	id, err := prepareEnsemble(ctx, s.ZK, s.cfg, func() zklayout.ID { return zklayout.NewID(v.cfg.Random()) })
	if err != nil {
		return err
	}
	v.clusterID.Store(&id)
	if err := v.cfg.JoinCluster(id); err != nil {
		return err
	}

	s.Controller = newController(s.ctx, &s.wg, s.ZK, v)
	s.reader = newMetadataReader(s.ZK, s.cfg.Logger, s.Controller, &v.rollback, v.publish)
	if err := s.reader.watch(ctx); err != nil {
		return err
	}
	s.wg.Go(func() { s.reader.run(s.ctx) })
	select {
	case <-s.reader.firstImageReady:
		return nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-s.ZK.Done():
		err = s.ZK.Err()
	}
	return fmt.Errorf("reading the cluster's metadata: %w", err)
}

// End ends the current session, if there is one, and waits for its goroutines. Unless closeSession is set, the
// ensemble is not told, and the session expires as that of a killed process does.
func (v *View) End(closeSession bool) {
	if s := v.session.Swap(nil); s != nil {
		s.end(closeSession)
	}
}

// publish makes an image the newest.
func (v *View) publish(img *metadata.Image, changed []string) {
	before := v.image.Swap(img)
	v.mu.Lock()
	close(v.next)
	v.next = make(chan struct{})
	v.mu.Unlock()
	v.cfg.Changed(before, img, changed)
}

// Await waits for an image for which fits returns true. It fails with kerr.ErrClosed when the broker ends.
func (v *View) Await(ctx context.Context, fits func(*metadata.Image) bool) error {
	for {
		v.mu.Lock()
		next := v.next
		v.mu.Unlock()
		if fits(v.Image()) {
			return nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return ctx.Err()
		case <-v.ctx.Done():
			return kerr.ErrClosed
		}
	}
}
