package coordinator

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
)

// Config says what a Coordinator carries.
type Config[M fsm.Machine] struct {
	// New returns a partition's machine before its records are loaded.
	New func() M
	// Replicated keeps a shard from loading until all of its log is replicated. A new leader may have records that the next one lacks: a machine
	// whose effects cannot be taken back must not act on them.
	Replicated bool
	// Loaded is called when a machine has been loaded, before any request reaches it. It may be nil.
	Loaded func(m M, now int64)
	// Effect is called with each of the machines' fsm.Ready.Effects, one after the other and in order for a shard, without its mutex: it may
	// call the shard. It must not wait. Machines without effects need none.
	Effect func(s *Shard[M], effect any)
	// Ticked is called whenever all machines have been ticked. It may be nil.
	Ticked func()
	// Logger receives what an operator should know.
	Logger *slog.Logger
}

// Coordinator has a shard for each partition of one topic that this broker leads. All methods are safe for concurrent use.
type Coordinator[M fsm.Machine] struct {
	cfg   Config[M]
	wg    sync.WaitGroup
	wake  chan struct{}
	alarm alarm
	ended chan struct{} // closed by Close

	mu struct {
		sync.RWMutex
		closed bool
		shards map[int32]*Shard[M]
	}
	// roles are the newest roles that have not been acted on, by partition.
	roles struct {
		sync.Mutex
		m map[int32]role
	}
}

// role is what has become of a partition: the log is nil where another broker leads it.
type role struct {
	log   Log
	epoch int32
}

// New returns a Coordinator. Start runs it.
func New[M fsm.Machine](cfg Config[M]) *Coordinator[M] {
	c := &Coordinator[M]{cfg: cfg, wake: make(chan struct{}, 1), ended: make(chan struct{})}
	c.mu.shards, c.roles.m = map[int32]*Shard[M]{}, map[int32]role{}
	c.alarm.rung = make(chan struct{}, 1)
	return c
}

// Start runs the coordinator's goroutines until Close.
func (c *Coordinator[M]) Start() {
	c.wg.Go(c.followRoles)
	c.wg.Go(c.tick)
}

// Lead says that this broker leads a partition in an epoch. Call it and Resign in the order of the roles; neither blocks.
func (c *Coordinator[M]) Lead(partition int32, log Log, epoch int32) {
	c.roleChanged(partition, role{log, epoch})
}

// Resign says that this broker does not lead a partition.
func (c *Coordinator[M]) Resign(partition int32) { c.roleChanged(partition, role{}) }

func (c *Coordinator[M]) roleChanged(partition int32, r role) {
	c.roles.Lock()
	c.roles.m[partition] = r
	c.roles.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// followRoles begins and ends shards, in the order of leader epochs.
func (c *Coordinator[M]) followRoles() {
	for {
		select {
		case <-c.wake:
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

// follow ends the shard of an earlier epoch and, if this broker leads, begins one for the new epoch.
func (c *Coordinator[M]) follow(partition int32, r role) {
	c.mu.Lock()
	old := c.mu.shards[partition]
	if c.mu.closed || old != nil && old.role == r {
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
	c.alarm.ring()
}

// Shard returns a partition's shard, nil if this broker does not lead it.
func (c *Coordinator[M]) Shard(partition int32) *Shard[M] {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.mu.shards[partition]
}

// Shards returns all of them, by partition.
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

// Retire ends every shard for good: requests that wait are sent to the next coordinator.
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

// Close retires, and waits until no goroutine is left. Call it once.
func (c *Coordinator[M]) Close() {
	c.Retire()
	close(c.ended)
	c.wg.Wait()
}
