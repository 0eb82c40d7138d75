package replicahost

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/replication/health"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A fetcher copies partitions from one leader, over one connection. Its loop inspects the replicas that are marked
// dirty: those whose fetch position may have changed, and those that have joined or left the fetcher.

// fetchConfig is what all fetchers share.
type fetchConfig struct {
	env
	dialer   *peer.Dialer
	ticks    *atomic.Int64 // the host's clock
	throttle *throttle
}

// fetcherPool runs one fetcher for each leader and directory, and assigns the following replicas to them.
type fetcherPool struct {
	shared fetchConfig

	mu       sync.Mutex
	closed   bool
	fetchers map[fetcherKey]*fetcher
}

func newFetcherPool(shared fetchConfig) *fetcherPool {
	return &fetcherPool{shared: shared, fetchers: map[fetcherKey]*fetcher{}}
}

// assign gives a replica to its leader's fetcher, or to none. It is called with each role in order, while the log is
// locked.
func (pool *fetcherPool) assign(p *Replica, role replicastate.Role) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	follows := role.Kind == replicastate.Follower && role.Leader != zklayout.NoLeader && !pool.closed
	key := fetcherKey{role.Leader, p.dir.Load()}
	if f := p.fetcher.Load(); f != nil && (!follows || f.fetcherKey != key) {
		p.fetcher.Store(nil)
		f.mu.Lock()
		delete(f.mu.replicas, p)
		f.mu.dirty[p] = struct{}{}
		f.mu.Unlock()
		f.wakeUp()
	}
	if !follows {
		return
	}

	f := pool.fetchers[key]
	if f == nil {
		ctx, cancel := context.WithCancel(pool.shared.ctx)
		f = &fetcher{fetcherKey: key, fetchConfig: &pool.shared, cancel: cancel, wake: make(chan struct{}, 1)}
		f.mu.replicas = map[*Replica]struct{}{}
		f.mu.dirty = map[*Replica]struct{}{}
		pool.fetchers[key] = f
		pool.shared.wg.Go(func() { newFetchLoop(f).run(ctx) })
	}

	f.mu.Lock()
	f.mu.replicas[p] = struct{}{}
	f.mu.Unlock()
	p.fetcher.Store(f)
	f.markDirty(p)
}

// close stops all fetchers for good.
func (pool *fetcherPool) close() {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	pool.closed = true
	for _, f := range pool.fetchers {
		f.cancel()
	}
}

// closeDir stops the fetchers of a directory that has no replicas any more.
func (pool *fetcherPool) closeDir(d *logdir.Dir) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	for key, f := range pool.fetchers {
		if key.dir == d {
			f.cancel()
			delete(pool.fetchers, key)
		}
	}
}

// progress appends when each fetcher last sent a request and got a response. It implements health.Config.Fetchers.
func (pool *fetcherPool) progress(dst []health.Fetcher) []health.Fetcher {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	for _, f := range pool.fetchers {
		dst = append(dst, health.Fetcher{Leader: f.leader, RequestedAt: int(f.requestedAt.Load()), RespondedAt: int(f.respondedAt.Load())})
	}
	return dst
}

// inspections returns how often the fetchers have inspected a replica.
func (pool *fetcherPool) inspections() (total int64) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	for _, f := range pool.fetchers {
		total += f.inspections.Load()
	}
	return total
}
