package exchange

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// Exchanges, queues and bindings are znodes, but routing a message must not cost a request to ZooKeeper. So each
// gateway routes by a copy, the catalog.
//
// Invariant: once a declaration is confirmed to a client, no gateway routes without it.
//  1. The declaring gateway writes the znode.
//  2. It asks every other gateway to sync, and waits for the responses or for one lease (peers.announce).
//  3. Before a gateway routes, it syncs if its last sync is older than a lease (follower.ensureFresh).

// catalogDirs are the directories that the catalog follows. A znode refers only to znodes in later directories, so a
// listing in this order includes every znode that a listed znode refers to.
var catalogDirs = []string{topology.BindingsDir, topology.ConsumersDir, topology.QueuesDir, topology.ExchangesDir, topology.HostsDir, topology.GatewaysDir}

type znodeName struct{ dir, name string }

// entry is a znode of the catalog. It is empty if this release cannot read the znode.
type entry struct {
	topology.Znode
	stat    zk.Stat
	seen    time.Time // when this gateway read it
	charged int       // the bytes that catalogMemory has counted for it
}

// contents returns the decoded znode, which is empty if e is nil.
func (e *entry) contents() topology.Znode {
	if e == nil {
		return topology.Znode{}
	}
	return e.Znode
}

// isQueue reports whether e is the znode of the queue with an id. e may be nil.
func (e *entry) isQueue(id string) bool { return e != nil && e.Queue != nil && e.Queue.ID == id }

// trustedAfter is how long a gateway watches a znode before it trusts the znode's modification time. The wait lets
// clients reconnect after an outage.
const trustedAfter = 10 * time.Minute

// olderThan reports whether the znode has not changed for d. At first it counts only the time since this gateway read
// the znode, so that an outage or a wrong clock expires nothing at once. After trustedAfter it also uses the
// modification time, because otherwise a gateway that restarts daily would never see an age of several days.
func (e *entry) olderThan(d time.Duration) bool {
	age := time.Since(e.seen)
	trusted := age > trustedAfter && !slowclock.LooksReset(e.stat.Mtime, time.Now().UnixMilli())
	return age > d || (trusted && time.Since(e.stat.ModifiedAt()) > d)
}

// catalog is a gateway's copy of the znodes, with indexes for routing.
type catalog struct {
	*follower // watches the znodes and calls applyLocked; also provides mu and sync
	// changedLocked is called after a znode has changed in the catalog. after is nil if the znode is deleted.
	changedLocked func(n znodeName, before topology.Znode, after *entry)

	entries   map[string]map[string]*entry // by directory and name
	memory    *catalogMemory
	table     *topology.Table
	queues    map[string]*queue                        // by id: those that are Ready, and this gateway's direct replies
	byTopic   map[string]*topology.Queue               // the shared (not exclusive) queues, in any state
	consumers map[string]map[string]*topology.Consumer // by the queue's id and the znode's name
}

func newCatalog(s *session, znodes *znodeStore, table *topology.Table, memory *catalogMemory, changedLocked func(znodeName, topology.Znode, *entry)) *catalog {
	c := &catalog{
		changedLocked: changedLocked, entries: map[string]map[string]*entry{}, memory: memory, table: table,
		queues: map[string]*queue{}, byTopic: map[string]*topology.Queue{}, consumers: map[string]map[string]*topology.Consumer{},
	}
	c.follower = &follower{session: s, znodes: znodes, replica: c, wake: make(chan struct{}, 1)}
	for _, dir := range catalogDirs {
		c.entries[dir] = map[string]*entry{}
	}
	return c
}

// names lists a directory of the catalog for the follower, which needs no lock because it is the only writer.
func (c *catalog) names(dir string) iter.Seq[string] { return maps.Keys(c.entries[dir]) }

// applyLocked puts a znode into the catalog, or removes it if e is nil.
func (c *catalog) applyLocked(n znodeName, e *entry) {
	old := c.entries[n.dir][n.name]
	if old != nil && e != nil && old.stat.Mzxid == e.stat.Mzxid {
		return
	}
	if e == nil {
		delete(c.entries[n.dir], n.name)
	} else {
		c.entries[n.dir][n.name] = e
	}
	c.memory.replace(old, e)

	before, after := old.contents(), e.contents()
	switch n.dir {
	case topology.HostsDir:
		c.indexHostLocked(before.Host, after.Host)
	case topology.ExchangesDir:
		c.indexExchangeLocked(before.Exchange, after.Exchange)
	case topology.BindingsDir:
		c.indexBindingLocked(before.Binding, after.Binding)
	case topology.QueuesDir:
		c.indexQueueLocked(before.Queue, after.Queue)
	case topology.ConsumersDir:
		c.indexConsumerLocked(n.name, before.Consumer, after.Consumer)
	}
	c.changedLocked(n, before, e)
}

func (c *catalog) indexHostLocked(before, after *topology.Host) {
	if changed := cmp.Or(after, before); changed != nil {
		c.table.Hosts[changed.Name] = after
		c.table.AddVirtualHost(changed.Name)
	}
}

func (c *catalog) indexExchangeLocked(before, after *topology.Exchange) {
	if before != nil {
		delete(c.table.Exchanges, topology.Name{VirtualHost: before.VirtualHost, Name: before.Name})
	}
	if after != nil {
		c.table.Exchanges[topology.Name{VirtualHost: after.VirtualHost, Name: after.Name}] = after
		c.table.AddVirtualHost(after.VirtualHost) // a gateway routes delayed messages even in hosts that it does not serve
	}
}

func (c *catalog) indexBindingLocked(before, after *topology.Binding) {
	if before != nil {
		c.table.SetBinding(before, false)
	}
	if after != nil {
		c.table.SetBinding(after, true)
	}
}

func (c *catalog) indexQueueLocked(before, after *topology.Queue) {
	if before != nil {
		delete(c.table.Queues, topology.Name{VirtualHost: before.VirtualHost, Name: before.Name})
		delete(c.byTopic, before.Topic)
	}
	if after == nil {
		return
	}
	if after.Topic != "" {
		c.byTopic[after.Topic] = after
		c.table.AddVirtualHost(after.VirtualHost) // a gateway routes dead letters even in hosts that it does not serve
	}
	if after.State == topology.Ready {
		c.table.Queues[topology.Name{VirtualHost: after.VirtualHost, Name: after.Name}] = after
	}
}

func (c *catalog) indexConsumerLocked(name string, before, after *topology.Consumer) {
	if before != nil {
		delete(c.consumers[before.QueueID], name)
		if len(c.consumers[before.QueueID]) == 0 {
			delete(c.consumers, before.QueueID)
		}
	}
	if after != nil {
		if c.consumers[after.QueueID] == nil {
			c.consumers[after.QueueID] = map[string]*topology.Consumer{}
		}
		c.consumers[after.QueueID][name] = after
	}
}

// entry returns a znode of the catalog, or nil.
func (c *catalog) entry(dir, name string) *entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[dir][name]
}

// exchange returns an exchange, or nil.
func (c *catalog) exchange(vhost, name string) *topology.Exchange {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.table.Exchanges[topology.Name{VirtualHost: vhost, Name: name}]
}

// queue returns a queue that is Ready, or nil.
func (c *catalog) queue(vhost, name string) *queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	if def := c.table.Queues[topology.Name{VirtualHost: vhost, Name: name}]; def != nil {
		return c.queues[def.ID]
	}
	return nil
}

// host returns a stored virtual host, or nil.
func (c *catalog) host(name string) *topology.Host {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.table.Hosts[name]
}

// deletedEndLocked returns the id of a binding's source or destination if that no longer exists, and otherwise "". It
// reads the znodes, because the routing table lacks those that this release cannot decode, and may lack the built-in
// exchanges of a virtual host that this gateway does not serve.
func (c *catalog) deletedEndLocked(binding *topology.Binding) string {
	lost := func(dir, name, id string) bool {
		key := topology.Key(binding.VirtualHost, name)
		switch e := c.entries[dir][key]; {
		case e == nil:
			return id != key // a built-in exchange has no znode, and its id is its key
		case e.Exchange != nil:
			return e.Exchange.ID != id
		case e.Queue != nil:
			return e.Queue.ID != id || e.Queue.State != topology.Ready
		}
		return false // the znode exists, but cannot be decoded
	}

	dir := topology.QueuesDir
	if binding.ToExchange {
		dir = topology.ExchangesDir
	}

	if lost(topology.ExchangesDir, binding.Source, binding.SourceID) {
		return binding.SourceID
	} else if lost(dir, binding.Destination, binding.DestinationID) {
		return binding.DestinationID
	}
	return ""
}

// change takes a znode's lock, syncs the catalog, and calls fn with the znode, or with nil if the znode does not exist.
func (c *catalog) change(ctx context.Context, dir, name string, fn func(*znodeLock, *entry) error) error {
	return c.changeUnder(ctx, c.znodes.lockOf(dir, name), dir, name, fn)
}

// changeUnder is like change, but the caller supplies the znode's lock, and may hold it already.
func (c *catalog) changeUnder(ctx context.Context, lock *znodeLock, dir, name string, fn func(*znodeLock, *entry) error) error {
	return lock.run(ctx, func() error {
		if err := c.sync(ctx); err != nil {
			return err
		}
		e := c.entry(dir, name)
		if e != nil && e.Format == 0 { // the entry is empty
			return Refuse(PreconditionFailed, "the znode %s is damaged, or of a later release", c.znodes.Path(dir, name))
		}
		return fn(lock, e)
	})
}

// changeQueue is change for a shared queue that must be Ready.
func (c *catalog) changeQueue(ctx context.Context, q *queue, fn func(*znodeLock, *entry) error) error {
	return c.change(ctx, topology.QueuesDir, q.znode(), func(lock *znodeLock, e *entry) error {
		if !e.isQueue(q.def.ID) || e.Queue.State != topology.Ready {
			return q.notFound()
		}
		return fn(lock, e)
	})
}
