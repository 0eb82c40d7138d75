package api

import (
	"container/list"
	"context"
	"hash/maphash"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/api/authz"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
)

// Config holds the limits of a Server. Each must be set and positive, unless its comment says otherwise.
type Config struct {
	// RequestBytesMax bounds a frame, FetchBytesMax a fetch response whatever the client asks.
	RequestBytesMax, FetchBytesMax int
	// ConnectionsMax returns the current limits on open connections, in total and from one host.
	ConnectionsMax func() (all, host int)
	// HostConnectionsMax overrides the limit for single hosts, by address.
	HostConnectionsMax map[string]int
	// IsPass reports whether the correlation id of a connection's first request shows that it is another broker's. Nil:
	// any does.
	IsPass func(corr int32) bool
	// InFlightMax is how many requests of a connection may await their responses before the server stops reading it.
	InFlightMax int
	// QueuedBytesMax is the size of each of the server's budgets: for large frames, decoded requests, parked fetches,
	// unsent fetch responses (each may exceed it by one batch), and relayed messages.
	QueuedBytesMax int64
	// IdleMax is how long a connection may be idle.
	IdleMax time.Duration
	// StallMax is how long a frame may take to arrive, and a response to be written.
	StallMax time.Duration
	// ConnectionRate returns how many connections are accepted a second. If it is nil or returns 0, there is no limit.
	ConnectionRate func() int
	// QuotaWindow is for how long an unused quota accumulates. It may be 0.
	QuotaWindow time.Duration
	// OffsetsRetention is reported to consumers that renew their commits.
	OffsetsRetention time.Duration
	// Authorizer is nil if every client may do everything.
	Authorizer *acl.Authorizer
	// AutoCreates reports whether Admin.AutoCreate creates topics.
	AutoCreates bool
	// AwaitFailover may delay a Metadata response briefly while leaders are about to change. working reports that the
	// client has produced or fetched on the same connection. It may be nil.
	AwaitFailover func(working bool)
	// ClientImage returns the image for responses that tell clients where to go, and whether the connection is to be
	// closed after the response, so that the client asks another broker. Nil: the backend's image, and never.
	ClientImage func() (img *metadata.Image, dismiss bool)
	// FollowerFetched is called for each request of a follower's fetch session. When its result changes, the session
	// shows all open fetches to their replicas again. It may be nil.
	FollowerFetched func() (round int64)
	// Clock may be nil.
	Clock *clock.Clock
	// Pace and Hook are nil outside of tests.
	Pace *beat.Pace
	Hook intercept.Hook
	// RemoveNode begins the removal of a node, or reports its progress. Nil: the broker is not part of a node.
	RemoveNode func(ctx context.Context, id int32) backend.Outcome
	// LifeOf names the process of a client that cannot outlive this broker's, and is empty for others. It may be nil.
	LifeOf func(token string, remote net.Addr) string
	// MemoryFull returns why a batch of that size must be refused, or "". It may be nil.
	MemoryFull func(bytes int) string
	// Logger logs misbehaving connections and denied requests.
	Logger *slog.Logger
}

// Server serves the Kafka protocol on any number of listeners. Its methods are safe for concurrent use.
type Server struct {
	cfg     Config
	backend backend.Backend
	ctx     context.Context // ends with the server
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	// authorizer is nil if cfg.Authorizer is.
	authorizer *authz.Authorizer
	// queued budgets frames, and decoded their decoded form. A reader always takes from queued first.
	queued, decoded budget
	// responses budgets unsent fetch responses. Nobody waits for it: responses get smaller when it runs out.
	responses budget
	// parked budgets the decoded size of waiting fetches. A fetch that does not fit responds at once.
	parked budget
	relays relays
	// ticks counts the janitor's rounds. It is the clock for idle and stalled connections.
	ticks atomic.Int64
	// producing counts the Produce requests that have no response yet.
	producing atomic.Int32
	backups   atomic.Int32 // connections that have one
	meter     meter
	times     requestTimes
	// refusedLogins counts the calls of refuseLogin.
	refusedLogins atomic.Int64
	lastRefusal   lastRefusal
	// connLog and accessLog have separate limits, so that unauthenticated clients cannot crowd out denials.
	connLog, accessLog limitedLog

	mu struct {
		sync.Mutex
		closed          bool
		draining        bool
		listeners       []net.Listener
		gates           map[*Listener]*descriptors.Gate
		conns           map[*conn]struct{}
		hosts           map[string]int // the number of connections from each host
		unauthenticated list.List      // oldest first
	}
}

// janitorPeriod is how often the janitor checks connections, and so the precision of the idle and stall limits.
const janitorPeriod = time.Second

// New returns a server without listeners. The caller must close it.
func New(cfg Config, b backend.Backend) *Server {
	s := &Server{cfg: cfg, backend: b}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.meter = meter{began: time.Now(), seed: maphash.MakeSeed(), window: cfg.QuotaWindow, buckets: map[bucketKey]quota.Bucket{}}
	s.connLog, s.accessLog = limitedLog{logger: cfg.Logger, clock: s.meter.now}, limitedLog{logger: cfg.Logger, clock: s.meter.now}
	if cfg.Authorizer != nil {
		s.authorizer = &authz.Authorizer{Policy: *cfg.Authorizer, AutoCreates: cfg.AutoCreates, Metadata: b.Metadata, Shares: b.ShareMembers, Log: s.accessLog.log}
	}

	s.queued.init(cfg.QueuedBytesMax)
	s.decoded.init(cfg.QueuedBytesMax)
	s.responses.init(cfg.QueuedBytesMax)
	s.parked.init(cfg.QueuedBytesMax)
	s.relays.buffered.init(cfg.QueuedBytesMax)
	s.relays.hubs = map[backend.Partition]*relayHub{}
	s.mu.conns, s.mu.hosts = map[*conn]struct{}{}, map[string]int{}
	s.mu.gates = map[*Listener]*descriptors.Gate{}
	s.wg.Go(s.janitor)
	if cfg.Hook != nil {
		cfg.Hook.Started(b.Metadata.Self(), s.endFetches)
	}
	return s
}

// Drop closes every connection and listener without waiting. No later response reaches a client.
func (s *Server) Drop() {
	s.mu.Lock()
	s.mu.closed = true
	for _, l := range s.mu.listeners {
		_ = l.Close()
	}
	for c := range s.mu.conns {
		c.close()
	}
	s.mu.Unlock()
	s.cancel()
	s.queued.close()
	s.decoded.close()
}

// Disconnect closes every connection without waiting. Clients may connect again.
func (s *Server) Disconnect() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.mu.conns {
		c.close()
	}
}

// Close calls Drop and waits for the server's goroutines. The caller must have made every handler respond.
func (s *Server) Close() {
	s.Drop()
	s.wg.Wait()
}

// Drain stops accepting, and closes each connection once it has responded to the requests that it has received. It
// returns when all are closed, or when ctx ends.
func (s *Server) Drain(ctx context.Context) error {
	s.mu.Lock()
	s.mu.draining = true
	for _, l := range s.mu.listeners {
		_ = l.Close()
	}
	for c := range s.mu.conns {
		c.drain()
	}
	s.mu.Unlock()
	for s.Connections() > 0 {
		if err := retry.Sleep(ctx, 2*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// Connections returns the number of open connections.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.conns)
}

// janitor closes the connections that are idle, do not authenticate in time, or stall in a request or a response.
func (s *Server) janitor() {
	t := s.cfg.Pace.New(janitorPeriod)
	defer t.Stop()
	idle := int64(s.cfg.IdleMax/janitorPeriod) + 1
	stall := int64(s.cfg.StallMax/janitorPeriod) + 1
	for {
		began, idleMode := time.Now(), s.cfg.Pace.Idle()
		select {
		case <-s.ctx.Done():
			return
		case <-t.C:
			t.Again()
		}
		now := s.ticks.Add(1)
		s.meter.sweep()
		s.mu.Lock()
		for s.evictLocked(now-int64(loginTimeMax/janitorPeriod), "the client did not authenticate in time") {
		}
		for c := range s.mu.conns {
			if idleMode && c.lastFrame.Load() < now-1 { // it was idle for all the ticks that were left out
				c.lastFrame.Add(min(0, 1-int64(time.Since(began)/janitorPeriod)))
			}
			if why, level := c.overdue(now, idle, stall); why != "" {
				if idleMode && level == slog.LevelInfo { // or thousands of idle connections fill the log of a test's week
					level = slog.LevelDebug
				}
				s.connLog.log(level, "connection closed", "remote", c.remote, "reason", why)
				c.close()
			}
		}
		s.mu.Unlock()
	}
}

// budget is a bounded number of bytes that many goroutines share.
type budget struct {
	mu   sync.Mutex
	free *sync.Cond
	left int64
	max  int64
	shut bool
}

func (b *budget) init(n int64) {
	b.left, b.max = n, n
	b.free = sync.NewCond(&b.mu)
}

// take waits for n bytes, or for the whole budget if that is smaller. It returns false if the budget is closed.
func (b *budget) take(n int64) bool {
	n = min(n, b.max)
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.left < n && !b.shut {
		b.free.Wait()
	}
	b.left -= n
	return !b.shut
}

// some takes up to n bytes without waiting, and returns how many it took.
func (b *budget) some(n int64) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	n = max(min(n, b.left), 0)
	b.left -= n
	return n
}

// all takes n bytes or none, without waiting, and reports which.
func (b *budget) all(n int64) bool {
	if n == 0 {
		return true
	}
	got := b.some(n)
	if got < n {
		b.put(got)
	}
	return got == n
}

// put returns n bytes to the budget.
func (b *budget) put(n int64) {
	if n == 0 {
		return
	}
	b.mu.Lock()
	b.left += min(n, b.max)
	b.mu.Unlock()
	b.free.Broadcast()
}

func (b *budget) close() {
	b.mu.Lock()
	b.shut = true
	b.mu.Unlock()
	b.free.Broadcast()
}

// HasWriters reports whether a client that is still connected has produced or committed in the last seconds.
func (s *Server) HasWriters() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.mu.conns {
		if c.writerUntil.Load() > s.ticks.Load() {
			return true
		}
	}
	return false
}

// ListenerConnections returns the number of open connections of each listener.
func (s *Server) ListenerConnections() map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[string]int{}
	for c := range s.mu.conns {
		out[c.listener]++
	}
	return out
}

// A limitedLog writes a burst of logBurst lines, and after that one line every logSeconds.
const (
	logBurst   = 50
	logSeconds = 10
)

// limitedLog rate-limits the log lines that clients can cause at will. The next line reports how many were dropped.
type limitedLog struct {
	logger *slog.Logger
	clock  func() float64

	mu      sync.Mutex
	bucket  quota.Bucket
	omitted int
}

func (l *limitedLog) log(level slog.Level, message string, args ...any) {
	if !l.logger.Enabled(context.Background(), level) {
		return
	}
	l.mu.Lock()
	if tried := l.bucket; tried.Use(l.clock(), logSeconds, 1, logBurst*logSeconds) == 0 {
		l.bucket = tried
	} else {
		l.omitted++
		l.mu.Unlock()
		return
	}
	if l.omitted > 0 {
		args, l.omitted = append(args, "lines left out", l.omitted), 0
	}
	l.mu.Unlock()
	l.logger.Log(context.Background(), level, message, args...)
}
