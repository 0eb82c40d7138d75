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
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/quota"
)

// Config holds the limits of a Server. All must be set, and positive, unless their comments say otherwise.
type Config struct {
	// RequestBytesMax bounds a frame, FetchBytesMax a fetch response whatever the client asks.
	RequestBytesMax, FetchBytesMax int
	// ConnectionsMax returns how many connections may be open now, in all and from one host; further ones are closed at once.
	ConnectionsMax func() (all, host int)
	// HostConnectionsMax has the hosts that have a limit of their own, by their addresses.
	HostConnectionsMax map[string]int
	// InFlightMax is how many requests of a connection may wait for their answers before it is not read any more.
	InFlightMax int
	// QueuedBytesMax bounds, each for itself, the bytes of all large requests being received, what all requests being handled decode
	// to, what all fetches that wait do, and fetch answers that are not taken, but for one batch each.
	QueuedBytesMax int64
	// IdleMax is how long a connection may say nothing.
	IdleMax time.Duration
	// StallMax is how long a frame may take to arrive, and an answer to be taken.
	StallMax time.Duration
	// ConnectionRate returns how many connections are accepted a second. Nil or 0: any number.
	ConnectionRate func() int
	// QuotaWindow is for how long an unused quota adds up; it may be 0.
	QuotaWindow time.Duration
	// Authorizer is nil if every client may do everything.
	Authorizer *acl.Authorizer
	// AutoCreates says that Admin.AutoCreate does.
	AutoCreates bool
	// AwaitFailover may hold up Metadata for a moment, while leaders are about to change. working says that the client has produced or fetched
	// on the same connection. It may be nil.
	AwaitFailover func(working bool)
	// Logger is told of connections that misbehave.
	Logger *slog.Logger
}

// Server serves the Kafka protocol on any number of listeners. See the package's comment. Its methods may be called
// concurrently.
type Server struct {
	cfg     Config
	backend backend.Backend
	ctx     context.Context // ends with the server
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	// queued is for frames, decoded for what they decode to: who waits for it holds of the former, never the other way round.
	queued, decoded budget
	// answers is for fetch answers that clients have not taken. Nobody waits for it: they become smaller when it runs out.
	answers budget
	// parked is for fetches that wait for data, by what they decode to. Those for which there is no room do not wait.
	parked budget
	relays relays
	// ticks counts the janitor's rounds: the clock of idle and stalled connections.
	ticks atomic.Int64
	// producing counts the Produce requests that have no answer yet.
	producing atomic.Int32
	// turningAway counts the connections that are being told that there is no room.
	turningAway atomic.Int32
	meter       meter
	times       requestTimes
	// connLog and accessLog are apart, so that strangers cannot hide what users are denied.
	connLog, accessLog sparseLog

	mu struct {
		sync.Mutex
		closed    bool
		draining  bool
		listeners []net.Listener
		conns     map[*conn]struct{}
		hosts     map[string]int // how many of them are from each host
		strangers list.List      // those that have not authenticated, the oldest first
	}
}

// janitorPeriod is how often connections are looked at; idle and stall limits are that exact.
const janitorPeriod = time.Second

// New returns a server without listeners. Close it.
func New(cfg Config, b backend.Backend) *Server {
	s := &Server{cfg: cfg, backend: b}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.meter = meter{began: time.Now(), seed: maphash.MakeSeed(), window: cfg.QuotaWindow, buckets: map[bucketKey]quota.Bucket{}}
	s.connLog, s.accessLog = sparseLog{logger: cfg.Logger, clock: s.meter.now}, sparseLog{logger: cfg.Logger, clock: s.meter.now}
	s.queued.init(cfg.QueuedBytesMax)
	s.decoded.init(cfg.QueuedBytesMax)
	s.answers.init(cfg.QueuedBytesMax)
	s.parked.init(cfg.QueuedBytesMax)
	s.relays.room.init(cfg.QueuedBytesMax)
	s.relays.hubs = map[backend.Partition]*relayHub{}
	s.mu.conns, s.mu.hosts = map[*conn]struct{}{}, map[string]int{}
	s.wg.Go(s.janitor)
	return s
}

// Drop closes every connection and listener now, without waiting: nothing that a handler answers from here on reaches anybody.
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

// Close drops everything and waits until no goroutine of the server is left. Handlers must have been made to answer.
func (s *Server) Close() {
	s.Drop()
	s.wg.Wait()
}

// Drain stops accepting, lets every connection answer what it has received, then closes it; it returns when all are closed, or
// when ctx ends.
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

// Connections is how many connections are open.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.conns)
}

// janitor closes connections that are idle or do not authenticate, whose frame does not arrive, or whose answer is not taken.
func (s *Server) janitor() {
	t := beat.New(janitorPeriod)
	defer t.Stop()
	idle := int64(s.cfg.IdleMax/janitorPeriod) + 1
	stall := int64(s.cfg.StallMax/janitorPeriod) + 1
	for {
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
			if why, level := c.overdue(now, idle, stall); why != "" {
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

// take waits for n bytes; a request larger than the whole waits for all of it. It returns false when the budget is closed.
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

// some takes n bytes, or what there is, without waiting, and returns how many.
func (b *budget) some(n int64) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	n = max(min(n, b.left), 0)
	b.left -= n
	return n
}

// all takes n bytes if there are as many, without waiting.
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

// put gives n bytes back.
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

// ListenerConnections is how many connections are open, by listener.
func (s *Server) ListenerConnections() map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[string]int{}
	for c := range s.mu.conns {
		out[c.listener]++
	}
	return out
}

// A sparseLog takes so many lines at once, and after them one in so many seconds.
const (
	logBurst   = 50
	logSeconds = 10
)

// sparseLog is for lines that clients can cause at will. The next line that it takes says how many it has left out.
type sparseLog struct {
	logger *slog.Logger
	clock  func() float64

	mu      sync.Mutex
	bucket  quota.Bucket
	omitted int
}

func (l *sparseLog) log(level slog.Level, message string, args ...any) {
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
