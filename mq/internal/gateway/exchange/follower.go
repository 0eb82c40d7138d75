package exchange

import (
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// Exchanges, queues and bindings are stored as znodes. Each gateway routes by its catalog, a copy of those znodes in
// memory. This file keeps the catalog current.

// lease is how long after the start of a sync a gateway may route by its catalog. So a change has reached every
// gateway that long after it was made, even one that does not respond.
const lease = time.Second

// follower keeps a replica of the znodes in catalogDirs up to date. ZooKeeper's callbacks must not block, so they only
// note which znodes have changed. One goroutine, follow, reads those znodes and applies them.
type follower struct {
	*session // the context and goroutines of one ZooKeeper session, and the mutex that guards the catalog
	znodes   *znodeStore
	replica  replica

	wake       chan struct{}
	freshUntil atomic.Pointer[time.Time] // the end of the lease
	pending    struct {
		sync.Mutex
		followerWork
	}
}

// replica is the copy that a follower writes: the catalog.
type replica interface {
	names(dir string) iter.Seq[string]
	applyLocked(znodeName, *entry) // a nil entry deletes the znode
}

// followerWork is what the callbacks have left for the next round of follow.
type followerWork struct {
	changed map[znodeName]struct{}
	reload  bool           // events may have been missed
	synced  []chan<- error // the calls of sync that wait for these changes
}

// start loads all znodes, and follows their changes until the session ends.
func (f *follower) start(ctx context.Context) error {
	if err := f.znodes.Client.AddWatch(ctx, f.znodes.Root, zk.WatchRecursive, f.onEvent); err != nil {
		return err
	}
	f.onEvent(zk.Event{Type: zk.EventResync}) // makes the first round load everything
	f.wg.Go(f.follow)
	return f.sync(ctx)
}

func (f *follower) onEvent(e zk.Event) {
	dir, name, _ := strings.Cut(strings.TrimPrefix(e.Path, f.znodes.Root+"/"), "/")
	f.pending.Lock()
	defer f.pending.Unlock()
	switch {
	case e.Type == zk.EventResync:
		f.pending.reload = true
	case name == "" || !slices.Contains(catalogDirs, dir):
		return
	case f.pending.changed == nil:
		f.pending.changed = map[znodeName]struct{}{{dir, name}: {}}
	default:
		f.pending.changed[znodeName{dir, name}] = struct{}{}
	}
	wake.Up(f.wake)
}

// sync returns when the catalog has every change that was made before the call.
func (f *follower) sync(ctx context.Context) error {
	return gateway.Again(ctx, func() error {
		until := time.Now().Add(lease)
		done := make(chan error, 1)
		f.znodes.Client.Go(ctx, zk.SyncOp(f.znodes.Root), func(r zk.OpResult) {
			if r.Err != nil {
				done <- r.Err
				return
			}
			// The events of all earlier changes came before this response, so the next round of follow applies them.
			f.pending.Lock()
			defer f.pending.Unlock()
			f.pending.synced = append(f.pending.synced, done)
			wake.Up(f.wake)
		})
		select {
		case err := <-done:
			if err != nil {
				return err
			}
			f.freshUntil.Store(&until)
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-f.ctx.Done():
			return context.Cause(f.ctx)
		}
	})
}

// ensureFresh returns when the catalog has every change that was confirmed to a client. It syncs only if the lease has
// expired.
func (f *follower) ensureFresh(ctx context.Context) error {
	if until := f.freshUntil.Load(); until != nil && time.Until(*until) > 0 {
		return nil
	}
	return f.sync(ctx)
}

// follow keeps the catalog up to date.
func (f *follower) follow() {
	for {
		select {
		case <-f.wake:
		case <-f.ctx.Done():
			return
		}
		f.pending.Lock()
		work := f.pending.followerWork
		f.pending.followerWork = followerWork{}
		f.pending.Unlock()

		err := f.catchUp(work)
		for _, done := range work.synced {
			done <- err
		}
		if err != nil {
			f.cancel(err)
		}
	}
}

func (f *follower) catchUp(work followerWork) error {
	if !work.reload {
		return f.load(work.changed)
	}
	all, err := f.listAll()
	if err != nil {
		return err
	}
	return f.load(all)
}

// listAll returns the znodes that exist, and also those that the catalog has, so that load notices deletions.
func (f *follower) listAll() (map[znodeName]struct{}, error) {
	all := map[znodeName]struct{}{}
	for _, dir := range catalogDirs {
		names, err := f.znodes.Children(f.ctx, dir)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			all[znodeName{dir, name}] = struct{}{}
		}
		for name := range f.replica.names(dir) {
			all[znodeName{dir, name}] = struct{}{}
		}
	}
	return all, nil
}

// readsAtOnce bounds the znodes of one request.
const readsAtOnce = 256

// load reads znodes, and applies them in one step.
func (f *follower) load(changed map[znodeName]struct{}) error {
	var names []znodeName
	var ops []zk.Op
	for n := range changed {
		names = append(names, n)
		ops = append(ops, zk.GetOp(f.znodes.Path(n.dir, n.name)))
	}

	var entries []*entry
	for chunk := range slices.Chunk(ops, readsAtOnce) {
		var results []zk.OpResult
		err := gateway.Again(f.ctx, func() (err error) {
			results, err = f.znodes.Client.MultiRead(f.ctx, chunk...)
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
			// warn does nothing if err is nil.
			f.warn("cannot read a znode, and leaves it alone", err, "path", r.Path,
				"cure", "upgrade this gateway if a newer one wrote the znode; otherwise delete the znode, and declare its object again")
			entries = append(entries, &entry{Znode: z, stat: r.Stat, seen: time.Now()})
		}
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	for i, n := range names {
		f.replica.applyLocked(n, entries[i])
	}
	return nil
}
