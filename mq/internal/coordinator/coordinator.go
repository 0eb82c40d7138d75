package coordinator

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A coordinator keeps its state in an internal topic. For each partition that this broker leads, a Shard loads the
// records into a state machine (fsm.Machine) and serves requests from it. This file starts and closes the shards as
// leadership moves. One goroutine, tick, advances the time of all machines.

// Config configures a Coordinator.
type Config[M fsm.Machine] struct {
	// New returns a partition's machine before its records are loaded.
	New func() M
	// Replicated delays loading until the whole log is replicated. A new leader may have records that the next one
	// lacks, and a machine with irreversible effects must not act on those.
	Replicated bool
	// Loaded is called when a partition's machine has been loaded, before any request reaches it. It may be nil.
	Loaded func(partition int32, m M, now int64)
	// Effect is called for each of fsm.Ready.Effects, in order within a shard and without its mutex, so it may call the
	// shard. It must not block. It may be nil if the machines have no effects.
	Effect func(s *Shard[M], effect any)
	// Ticked is called after each tick of all machines. It may be nil.
	Ticked func()
	// Clock gives the machines their time. It may be nil.
	Clock *clock.Clock
	// Pace makes ticks rarer while a test on virtual time is idle, but never skips a machine's deadline. It may be nil.
	Pace   *beat.Pace
	Logger *slog.Logger
}

// Coordinator has a shard for each partition of one topic that this broker leads. It is safe for concurrent use.
type Coordinator[M fsm.Machine] struct {
	cfg          Config[M]
	wg           sync.WaitGroup
	rolesChanged chan struct{} // tells followRoles that roles has entries
	ended        chan struct{} // closed by Close

	alarm           wake.Alarm    // brings the next tick forward, at most once between two ticks
	tickRequested   chan struct{} // the alarm signals it
	tickRequestedAt time.Time     // of the last signal; only the goroutine of tick uses it

	mu struct {
		sync.RWMutex
		closed bool
		shards map[int32]*Shard[M]
		added  chan struct{} // closed and replaced with each new shard
	}
	// roles holds the latest unapplied role of each partition.
	roles struct {
		sync.Mutex
		m map[int32]role
	}
}

// role is this broker's role for a partition. The log is nil if another broker leads.
type role struct {
	log   Log
	epoch int32
}

// New returns a Coordinator. Start runs it.
func New[M fsm.Machine](cfg Config[M]) *Coordinator[M] {
	c := &Coordinator[M]{cfg: cfg, rolesChanged: make(chan struct{}, 1), ended: make(chan struct{})}
	c.mu.shards = map[int32]*Shard[M]{}
	c.roles.m = map[int32]role{}
	c.tickRequested = make(chan struct{}, 1)
	c.mu.added = make(chan struct{})
	return c
}

// Start runs the coordinator's goroutines until Close.
func (c *Coordinator[M]) Start() {
	c.wg.Go(c.followRoles)
	c.wg.Go(c.tick)
}

// Lead reports that this broker leads a partition. Call it and Resign in the order of role changes; neither blocks.
func (c *Coordinator[M]) Lead(partition int32, log Log, epoch int32) {
	c.roleChanged(partition, role{log, epoch})
}

// Resign reports that this broker no longer leads a partition.
func (c *Coordinator[M]) Resign(partition int32) { c.roleChanged(partition, role{}) }

func (c *Coordinator[M]) roleChanged(partition int32, r role) {
	c.roles.Lock()
	c.roles.m[partition] = r
	c.roles.Unlock()
	wake.Up(c.rolesChanged)
}

// followRoles starts and closes shards, in the order of leader epochs.
func (c *Coordinator[M]) followRoles() {
	for {
		select {
		case <-c.rolesChanged:
		case <-c.ended:
			return
		}
		c.roles.Lock()
		roles := c.roles.m
		c.roles.m = map[int32]role{}
		c.roles.Unlock()
		for partition, r := range roles {
			c.follow(partition, r)
		}
	}
}

// follow closes the shard of an earlier epoch and, if this broker leads, starts one for the new epoch.
func (c *Coordinator[M]) follow(partition int32, r role) {
	c.mu.Lock()
	old := c.mu.shards[partition]
	if c.mu.closed || (old != nil && old.role == r) {
		c.mu.Unlock()
		return
	}
	delete(c.mu.shards, partition)
	c.mu.Unlock()
	if old != nil {
		old.Close()
	}
	if r.log == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return
	}
	s := newShard(&c.cfg, &c.alarm, partition, r)
	c.mu.shards[partition] = s
	c.wg.Go(s.run)
	c.alarm.Ring()
	close(c.mu.added)
	c.mu.added = make(chan struct{})
}

// Shard returns a partition's shard, nil if this broker does not lead it.
func (c *Coordinator[M]) Shard(partition int32) *Shard[M] {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.mu.shards[partition]
}

// shardWaitMax bounds AwaitShard.
const shardWaitMax = 20 * time.Millisecond

// AwaitShard waits briefly until a partition's shard is loaded. It is for a caller whose metadata says that this broker
// leads the partition. The shard follows a moment later, and a request that came before it would back off for longer.
func (c *Coordinator[M]) AwaitShard(ctx context.Context, partition int32) {
	if s := c.Shard(partition); s != nil && s.Available() == kerr.None {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, shardWaitMax)
	defer cancel()
	for ctx.Err() == nil {
		c.mu.RLock()
		s, added := c.mu.shards[partition], c.mu.added
		c.mu.RUnlock()
		if s != nil {
			wake.Wait(ctx, s.loaded)
			return
		}
		wake.Wait(ctx, added)
	}
}

// Shards returns all shards, sorted by partition.
func (c *Coordinator[M]) Shards() []*Shard[M] {
	c.mu.RLock()
	defer c.mu.RUnlock()
	out := make([]*Shard[M], 0, len(c.mu.shards))
	for _, s := range c.mu.shards {
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b *Shard[M]) int { return cmp.Compare(a.partition, b.partition) })
	return out
}

// Retire closes every shard permanently, which sends waiting requests to the next coordinator.
func (c *Coordinator[M]) Retire() {
	c.mu.Lock()
	c.mu.closed = true
	shards := c.mu.shards
	c.mu.shards = map[int32]*Shard[M]{}
	c.mu.Unlock()
	for _, s := range shards {
		s.Close()
	}
}

// Close calls Retire and waits for all goroutines. Call it once.
func (c *Coordinator[M]) Close() {
	c.Retire()
	close(c.ended)
	c.wg.Wait()
}
