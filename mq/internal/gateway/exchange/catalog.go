package exchange

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// Exchanges, queues and bindings are znodes, but routing a message must not cost a request to ZooKeeper. So each
// gateway routes by a copy, the catalog.
//
// Invariant: once a declaration is confirmed to a client, no gateway routes without it.
//  1. The declaring gateway writes the znode.
//  2. It asks every other gateway to sync, and waits for the responses or for one lease (announce).
//  3. Before a gateway routes, it syncs if its own lease has expired (fresh).

// lease is how long after the start of a sync a gateway may route by its catalog. So a change has reached every
// gateway that long after it was made, even one that does not respond.
const lease = time.Second

// catalogDirs are the directories that the catalog follows. A znode refers only to znodes in later directories, so a
// listing in this order includes every znode that a listed znode refers to.
var catalogDirs = []string{topology.BindingsDir, topology.ConsumersDir, topology.QueuesDir, topology.ExchangesDir, topology.HostsDir, topology.GatewaysDir}

// entry is a znode of the catalog. It is empty if this release cannot read the znode.
type entry struct {
	topology.Znode
	stat    zk.Stat
	seen    time.Time // when this gateway read it
	charged int       // see catalogMemory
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

// catalog is a gateway's copy of the znodes.
type catalog struct {
	znodes    map[string]map[string]*entry // by directory and name
	table     *topology.Table
	queues    map[string]*queue                        // by id: those that are Ready, and this gateway's direct replies
	byTopic   map[string]*topology.Queue               // in any state
	consumers map[string]map[string]*topology.Consumer // by the queue's id and the znode's name
	// watched has the znodes of the queues that the sweeper must check.
	watched map[string]struct{}
	// maybeDangling has the bindings that may have lost their source or destination, and the exchanges that may have
	// lost their last binding.
	maybeDangling map[znodeName]struct{}
}

func newCatalog(vhosts []string) catalog {
	c := catalog{
		znodes: map[string]map[string]*entry{}, table: topology.NewTable(vhosts), queues: map[string]*queue{},
		byTopic: map[string]*topology.Queue{}, consumers: map[string]map[string]*topology.Consumer{},
		watched: map[string]struct{}{}, maybeDangling: map[znodeName]struct{}{},
	}
	for _, dir := range catalogDirs {
		c.znodes[dir] = map[string]*entry{}
	}
	return c
}

type znodeName struct{ dir, name string }

// events is the work that ZooKeeper's callbacks leave for follow.
type events struct {
	wake       chan struct{}
	freshUntil atomic.Pointer[time.Time]

	mu struct {
		sync.Mutex
		changed map[znodeName]struct{}
		reload  bool
		synced  []chan<- error // each waits for the changes that came before it
	}
}

func (b *backend) openCatalog(ctx context.Context) error {
	if err := b.joinRelay(ctx); err != nil {
		return err
	}
	// The gateway is listed before it reads, so a change is either read here or announced to it.
	if err := b.create(topology.GatewaysDir, b.id, topology.Znode{Reads: topology.Format}, zk.Ephemeral); err != nil {
		return err
	}
	if err := b.znodes.Client.AddWatch(ctx, b.znodes.Root, zk.WatchRecursive, b.onEvent); err != nil {
		return err
	}
	b.onEvent(zk.Event{Type: zk.EventResync})
	b.wg.Go(b.follow)
	return b.sync(ctx)
}

func (b *backend) onEvent(e zk.Event) {
	dir, name, _ := strings.Cut(strings.TrimPrefix(e.Path, b.znodes.Root+"/"), "/")
	v := &b.events
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case e.Type == zk.EventResync:
		v.mu.reload = true
	case name == "" || !slices.Contains(catalogDirs, dir):
		return
	case v.mu.changed == nil:
		v.mu.changed = map[znodeName]struct{}{{dir, name}: {}}
	default:
		v.mu.changed[znodeName{dir, name}] = struct{}{}
	}
	wake.Up(v.wake)
}

// sync returns when the catalog has every change that was made before the call.
func (b *backend) sync(ctx context.Context) error {
	v := &b.events
	return gateway.Again(ctx, func() error {
		until, done := time.Now().Add(lease), make(chan error, 1)
		b.znodes.Client.Go(ctx, zk.SyncOp(b.znodes.Root), func(r zk.OpResult) {
			if r.Err != nil {
				done <- r.Err
				return
			}
			v.mu.Lock()
			defer v.mu.Unlock()
			v.mu.synced = append(v.mu.synced, done)
			wake.Up(v.wake)
		})
		select {
		case err := <-done:
			if err == nil {
				v.freshUntil.Store(&until)
			}
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-b.ctx.Done():
			return context.Cause(b.ctx)
		}
	})
}

// ensureFresh returns when the catalog has every change that was confirmed to a client. It syncs only if the lease has
// expired.
func (b *backend) ensureFresh(ctx context.Context) error {
	if until := b.events.freshUntil.Load(); until != nil && time.Until(*until) > 0 {
		return nil
	}
	return b.sync(ctx)
}

// follow keeps the catalog up to date.
func (b *backend) follow() {
	for v := &b.events; ; {
		select {
		case <-v.wake:
		case <-b.ctx.Done():
			return
		}
		v.mu.Lock()
		changed := v.mu.changed
		reload := v.mu.reload
		synced := v.mu.synced
		v.mu.changed = nil
		v.mu.reload = false
		v.mu.synced = nil
		v.mu.Unlock()
		var err error
		if reload {
			changed, err = b.listAll()
		}
		if err == nil {
			err = b.load(changed)
		}
		for _, done := range synced {
			done <- err
		}
		if err != nil {
			b.cancel(err)
		}
	}
}

// listAll returns the znodes that exist, and those that the catalog has.
func (b *backend) listAll() (map[znodeName]struct{}, error) {
	all := map[znodeName]struct{}{}
	for _, dir := range catalogDirs {
		names, err := b.znodes.Children(b.ctx, dir)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			all[znodeName{dir, name}] = struct{}{}
		}
		for name := range b.mu.znodes[dir] { // only this goroutine writes it
			all[znodeName{dir, name}] = struct{}{}
		}
	}
	return all, nil
}

// readsAtOnce bounds the znodes of one request.
const readsAtOnce = 256

// load reads znodes, and applies them in one step.
func (b *backend) load(changed map[znodeName]struct{}) error {
	var names []znodeName
	var ops []zk.Op
	for n := range changed {
		names, ops = append(names, n), append(ops, zk.GetOp(b.znodes.Path(n.dir, n.name)))
	}

	var entries []*entry
	for chunk := range slices.Chunk(ops, readsAtOnce) {
		var results []zk.OpResult
		err := gateway.Again(b.ctx, func() (err error) {
			results, err = b.znodes.Client.MultiRead(b.ctx, chunk...)
			return err
		})
		if err != nil {
			return err
		}
		for _, r := range results {
			if errors.Is(r.Err, zk.ErrNoNode) {
				entries = append(entries, nil)
				continue
			} else if r.Err != nil {
				return r.Err
			}
			z, err := topology.Decode(r.Data)
			b.warn("cannot read a znode, and leaves it alone", err, "path", r.Path,
				"cure", "upgrade this gateway if a newer one wrote the znode; otherwise delete the znode, and declare its object again")
			entries = append(entries, &entry{Znode: z, stat: r.Stat, seen: time.Now()})
		}
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	for i, n := range names {
		b.applyLocked(n, entries[i])
		b.sweepSoon()
	}
	return nil
}

// applyLocked puts a znode into the catalog, or removes it if e is nil.
func (b *backend) applyLocked(n znodeName, e *entry) {
	var before, after topology.Znode
	old := b.mu.znodes[n.dir][n.name]
	if old != nil {
		before = old.Znode
	}
	switch {
	case e == nil:
		delete(b.mu.znodes[n.dir], n.name)
	case old != nil && old.stat.Mzxid == e.stat.Mzxid:
		return
	default:
		b.mu.znodes[n.dir][n.name] = e
		after = e.Znode
	}

	b.mu.catalogMemory.replace(old, e)
	b.markMaybeDanglingLocked(n, before)
	table := b.mu.table
	switch n.dir {
	case topology.HostsDir:
		b.applyHostLocked(before.Host, after.Host)
	case topology.ExchangesDir:
		if x := before.Exchange; x != nil {
			delete(table.Exchanges, topology.Name{VirtualHost: x.VirtualHost, Name: x.Name})
		}
		if x := after.Exchange; x != nil {
			table.Exchanges[topology.Name{VirtualHost: x.VirtualHost, Name: x.Name}] = x
			table.AddVirtualHost(x.VirtualHost) // this gateway routes delayed messages even if it does not serve it
			if x.Type == topology.Delayed {
				b.readDelayedLocked()
			}
		}
	case topology.BindingsDir:
		if before.Binding != nil {
			table.SetBinding(before.Binding, false)
		}
		if after.Binding != nil {
			table.SetBinding(after.Binding, true)
		}
	case topology.QueuesDir:
		b.mu.watched[n.name] = struct{}{}
		b.applyQueueLocked(before.Queue, after.Queue)
	case topology.ConsumersDir:
		b.applyConsumerLocked(n.name, before.Consumer, after.Consumer)
	case topology.GatewaysDir:
		b.peerChangedLocked(n.name, e)
	}
}

func (b *backend) applyQueueLocked(before, after *topology.Queue) {
	if before != nil {
		delete(b.mu.table.Queues, topology.Name{VirtualHost: before.VirtualHost, Name: before.Name})
		delete(b.mu.byTopic, before.Topic)
		queueEnded := after == nil || after.ID != before.ID || after.State != topology.Ready
		if q := b.mu.queues[before.ID]; q != nil && queueEnded {
			q.endLocked()
		}
	}

	if after == nil {
		return
	}
	if after.Topic != "" {
		b.mu.byTopic[after.Topic] = after
		b.mu.table.AddVirtualHost(after.VirtualHost) // this gateway routes dead letters even if it does not serve it
	}

	q := b.mu.queues[after.ID]
	if q == nil {
		q = b.newQueue(after, b.mu.table.Hosts[after.VirtualHost])
		if !q.exclusive() && after.State == topology.Ready {
			b.noteTwinLocked(after)
		}
	}

	if after.State == topology.Ready {
		b.mu.table.Queues[topology.Name{VirtualHost: after.VirtualHost, Name: after.Name}] = after
		b.mu.queues[after.ID] = q
		q.closing = after.Closing
		q.reportWithheldLocked()
	}
	q.readLettersLocked()
}

func (b *backend) applyConsumerLocked(name string, before, after *topology.Consumer) {
	var id string
	if before != nil {
		id = before.QueueID
		delete(b.mu.consumers[id], name)
		if len(b.mu.consumers[id]) == 0 {
			delete(b.mu.consumers, id)
		}
	}
	if after != nil {
		if id = after.QueueID; b.mu.consumers[id] == nil {
			b.mu.consumers[id] = map[string]*topology.Consumer{}
		}
		b.mu.consumers[id][name] = after
	}
	if q := b.mu.queues[id]; q != nil && q.options().SingleActive {
		for _, s := range q.sources {
			s.dispatchLocked()
		}
	}
}

// entry returns a znode of the catalog, or nil.
func (b *backend) entry(dir, name string) *entry {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.znodes[dir][name]
}

// exchange returns an exchange, or nil.
func (b *backend) exchange(vhost, name string) *topology.Exchange {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.table.Exchanges[topology.Name{VirtualHost: vhost, Name: name}]
}

// queue returns a queue that is Ready, or nil.
func (b *backend) queue(vhost, name string) *queue {
	b.mu.Lock()
	defer b.mu.Unlock()
	if def := b.mu.table.Queues[topology.Name{VirtualHost: vhost, Name: name}]; def != nil {
		return b.mu.queues[def.ID]
	}
	return nil
}

// checkSpace returns an error if a new znode would exceed the count of its directory, or the memory.
func (c *Connection) checkSpace(dir string, z topology.Znode) error {
	b := c.b
	limit, most := "QueuesMax", b.cfg.QueuesMax
	if dir == topology.BindingsDir || dir == topology.ConsumersDir {
		limit, most = "BindingsMax", b.cfg.BindingsMax
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if n := len(b.mu.znodes[dir]); n >= most {
		c.Reached(limit, most)
		return Refuse(PreconditionFailed, "there are %d %s, which is the gateway's %s", n, dir, limit)
	}
	if dir == topology.ConsumersDir { // others' declarations must not keep a client from a queue that exists
		return nil
	}
	return b.mu.catalogMemory.admit(z)
}

// The following writes continue until they have an outcome or the session ends, even if their client disconnects.

// create creates a znode unless it exists.
func (b *backend) create(dir, name string, z topology.Znode, mode zk.CreateMode) error {
	_, err := b.znodes.Do(b.ctx, b.createOp(dir, name, z, mode))
	return gateway.Ignore(err, zk.ErrNodeExists)
}

func (b *backend) createOp(dir, name string, z topology.Znode, mode zk.CreateMode) zk.Op {
	return zk.CreateOp(b.znodes.Path(dir, name), z.Encode(), mode, b.znodes.ACL()...)
}

// update replaces the data of a znode. The caller holds the lock of a queue or an exchange.
func (b *backend) update(dir, name string, z topology.Znode) error {
	_, err := b.znodes.Do(b.ctx, zk.SetOp(b.znodes.Path(dir, name), z.Encode(), zk.AnyVersion))
	return err
}

// remove deletes a znode if it exists.
func (b *backend) remove(dir, name string) error {
	_, err := b.znodes.Do(b.ctx, zk.DeleteOp(b.znodes.Path(dir, name), zk.AnyVersion))
	return gateway.Ignore(err, zk.ErrNoNode)
}
