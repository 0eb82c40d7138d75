package recipes

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// This file keeps a Cache's copy current. The watch puts its events into the inbox, as a list of dirty paths or as a
// request for a rescan of the whole subtree. mu.online is a context that lasts as long as the connection on which the
// last scan ran. The copy is stale while that context is nil or has ended.

// cacheBatch is how many znodes are read in one request; a znode is 1 MiB at
// most, a reply 64 MiB.
const cacheBatch = 32

// callbackWait is how long a sync waits for the client's queue of callbacks, before and after the leader's response.
const callbackWait = 500 * time.Millisecond

// update keeps the copy current, in one session or in one after another, and returns why it can do so no longer. It
// calls onComplete whenever the copy is complete.
func (k *Cache) update(ctx context.Context, onComplete func()) error {
	if k.session == nil {
		return k.updateLoop(ctx, onComplete)
	}
	return k.session.repeat(ctx, func(c *zk.Client) error {
		if previous := k.client.Swap(c); previous != nil {
			k.inbox.requestSync() // the new session's server may be behind the copy
		}
		return k.updateLoop(ctx, onComplete)
	})
}

// updateLoop runs on the only goroutine that changes a Cache's copy of the subtree. It lasts for one session.
//
// The watch is armed before anything is read, and an event only says which znode
// to read. A session's reads never go back in time, so applying them in order misses no change.
func (k *Cache) updateLoop(ctx context.Context, onComplete func()) error {
	c := k.client.Load()
	k.inbox.requestWatch()
	for {
		select {
		case <-k.inbox.wake:
		case <-c.Done():
			return c.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := k.catchUp(ctx); err != nil {
			return err
		}

		if k.isComplete() {
			onComplete()
		}
	}
}

// catchUp handles what is in the inbox. For a request of Sync, it first lets all earlier writes' events arrive there.
func (k *Cache) catchUp(ctx context.Context) error {
	if synced := k.inbox.takeSync(); synced != nil {
		k.syncing = append(k.syncing, synced)
	}
	if len(k.syncing) > 0 {
		if err := retryTransient(ctx, func() error { return k.awaitEvents(ctx) }); err != nil {
			return err
		}
	}

	changes := k.inbox.take()
	if err := retryTransient(ctx, func() error { return k.applyChanges(ctx, &changes) }); err != nil {
		return err
	}
	for _, synced := range k.syncing {
		close(synced)
	}
	k.syncing = nil
	return nil
}

// awaitEvents returns when the inbox covers everything that was committed before the call. Client.Sync alone would not
// do: its response overtakes events that wait behind a slow callback. So the sync passes through the queue of
// callbacks. If that queue is blocked, perhaps by the very caller of Cache.Sync, a rescan replaces the events.
func (k *Cache) awaitEvents(ctx context.Context) error {
	c := k.client.Load()
	done := make(chan error, 1)
	c.Go(ctx, zk.SyncOp(k.path), func(res zk.OpResult) { done <- res.Err })
	for responded := false; ; responded = true {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(callbackWait):
		}
		if responded {
			k.inbox.requestRescan()
			return nil
		}
		if err := c.Sync(ctx, k.path); err != nil { // tells a slow ensemble from a blocked queue
			return err
		}
	}
}

// isComplete reports whether a scan has read the whole subtree. A read-only server's copy counts, though it is stale.
func (k *Cache) isComplete() bool {
	return !k.Stale() || k.client.Load().State() == zk.StateReadOnly
}

// applyChanges updates the parts of the copy that have changed.
func (k *Cache) applyChanges(ctx context.Context, changes *pendingChanges) error {
	if changes.watchRemoved { // the session is new, or other code has called RemoveWatches on the same client
		if err := k.client.Load().AddWatch(ctx, k.path, zk.WatchRecursive, k.inbox.onWatchEvent); err != nil {
			return err
		}
		k.watched = true
		changes.watchRemoved = false
	}

	if changes.rescan {
		return k.rescan(ctx)
	}
	return k.refresh(ctx, changes.dirty, nil) // a new child has its own event, so no children are listed
}

// rescan runs a scan, during which the copy counts as stale.
func (k *Cache) rescan(ctx context.Context) error {
	k.mu.Lock()
	k.mu.online = nil
	k.mu.Unlock()
	online := k.client.Load().WhileConnected() // after a reconnect, the watch requests another scan
	if err := k.scan(ctx); err != nil {
		return err
	}
	k.mu.Lock()
	k.mu.online = online
	k.mu.Unlock()
	k.staleReads.end() // ends the warnings about reads of a stale copy
	return nil
}

// unwatch tries for a second to remove the watch.
func (k *Cache) unwatch() {
	k.inbox.setClosed(true)
	if !k.watched {
		return
	}

	k.watched = false
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = k.client.Load().RemoveWatches(ctx, k.path, zk.AnyWatches) // it ends with the session at the latest
}

// scan reads the whole subtree, level by level, and drops what is not there any
// more.
func (k *Cache) scan(ctx context.Context) error {
	clear(k.hidden)
	seen := make(map[string]bool)
	for level := []string{k.path}; len(level) > 0; {
		var next []string
		for _, path := range level {
			seen[path] = true
		}
		err := k.refresh(ctx, level, func(path string, names []string) {
			for _, name := range names {
				next = append(next, zk.JoinPath(path, name))
			}
		})
		if err != nil {
			return err
		}
		level = next
	}

	var gone []string
	k.mu.RLock()
	for path := range k.mu.nodes {
		if !seen[path] {
			gone = append(gone, path)
		}
	}
	k.mu.RUnlock()
	deepestFirst(gone)
	for _, path := range gone {
		k.drop(path)
	}
	return nil
}

// deepestFirst sorts children before their parents.
func deepestFirst(paths []string) {
	slices.SortFunc(paths, func(a, b string) int { return strings.Compare(b, a) })
}

// refresh reads znodes and updates the copy. Unless it is nil, onChildren gets the children of each existing znode.
func (k *Cache) refresh(ctx context.Context, paths []string, onChildren func(path string, names []string)) error {
	batch := cacheBatch
	for len(paths) > 0 {
		some := paths[:min(batch, len(paths))]
		var ops []zk.Op
		for _, path := range some {
			ops = append(ops, zk.GetOp(path))
			if onChildren != nil {
				ops = append(ops, zk.ChildrenOp(path))
			}
		}
		res, err := k.client.Load().MultiRead(ctx, ops...)
		replyTooLarge := errors.Is(err, zk.ErrTooLarge) || errors.Is(err, zk.ErrBadArguments)
		if replyTooLarge && len(some) > 1 {
			batch = len(some) / 2
			continue
		}
		if err != nil {
			return err
		}
		opsPerPath := len(ops) / len(some)
		for i, path := range some {
			results := res[i*opsPerPath:] // of the GetOp, and then of the ChildrenOp
			if err := k.apply(path, results[0]); err != nil {
				return err
			}
			if onChildren != nil && results[1].Err == nil {
				onChildren(path, results[1].Children)
			}
		}
		paths = paths[len(some):]
	}
	return nil
}

// apply stores the result of reading one znode in the copy.
func (k *Cache) apply(path string, r zk.OpResult) error {
	k.mu.RLock()
	old, had := k.mu.nodes[path]
	k.mu.RUnlock()
	fresh := CacheNode{path, r.Data, r.Stat}
	k.recordAccess(path, r.Err)
	const keepNone = math.MaxInt64
	switch {
	case k.isHidden(path) || errors.Is(r.Err, zk.ErrNoNode):
		k.dropAll(path, keepNone)
	case r.Err != nil:
		return r.Err
	case !had:
		k.put(CacheCreated, fresh)
	case fresh.Stat.Czxid < old.Stat.Czxid: // the ensemble has lost its data, so zxids say nothing about the descendants
		k.dropAll(path, keepNone)
		k.put(CacheCreated, fresh)
	case fresh.Stat.Czxid > old.Stat.Czxid: // the znode was deleted and recreated, so its old descendants are gone
		k.dropAll(path, fresh.Stat.Czxid)
		k.put(CacheCreated, fresh)
	case old.Stat.Mzxid != fresh.Stat.Mzxid || !bytes.Equal(old.Data, fresh.Data): // after a loss of data, zxids repeat
		k.put(CacheUpdated, fresh)
	default: // the data is the same, so the new Stat causes no event
		k.mu.Lock()
		k.mu.nodes[path] = fresh
		k.mu.Unlock()
	}
	return nil
}

// recordAccess records whether an ACL has denied the read of a znode.
func (k *Cache) recordAccess(path string, readErr error) {
	switch {
	case errors.Is(readErr, zk.ErrNoAuth):
		k.hidden[path] = true
	case k.hidden[path]:
		delete(k.hidden, path)
		k.inbox.requestRescan() // the changes of its descendants were ignored
	}
}

// isHidden reports whether an ACL hides a znode or one of its ancestors.
func (k *Cache) isHidden(path string) bool {
	for len(k.hidden) > 0 && !k.hidden[path] {
		if path == k.path || path == "/" {
			return false
		}
		path = zk.ParentPath(path)
	}
	return k.hidden[path]
}

func (k *Cache) put(typ CacheEventType, n CacheNode) {
	k.mu.Lock()
	k.mu.nodes[n.Path] = n
	if n.Path != "/" {
		parent := zk.ParentPath(n.Path)
		if k.mu.children[parent] == nil {
			k.mu.children[parent] = make(map[string]struct{})
		}
		k.mu.children[parent][zk.BaseName(n.Path)] = struct{}{}
	}
	k.mu.Unlock()
	k.notify(typ, n)
}

// dropAll drops a znode and its descendants, children first. It keeps znodes whose czxid is at least keepFrom,
// since a new child may have been read before its recreated parent.
func (k *Cache) dropAll(path string, keepFrom int64) {
	if n, had := k.Node(path); had && n.Stat.Czxid >= keepFrom {
		return
	}
	for _, name := range k.Children(path) {
		k.dropAll(zk.JoinPath(path, name), keepFrom)
	}
	k.drop(path)
}

func (k *Cache) drop(path string) {
	k.mu.Lock()
	n, had := k.mu.nodes[path]
	delete(k.mu.nodes, path)
	parent := zk.ParentPath(path)
	delete(k.mu.children[parent], zk.BaseName(path))
	if len(k.mu.children[parent]) == 0 {
		delete(k.mu.children, parent)
	}
	k.mu.Unlock()
	if had {
		k.notify(CacheDeleted, n)
	}
}

func (k *Cache) notify(typ CacheEventType, n CacheNode) {
	if k.OnEvent != nil {
		k.OnEvent(CacheEvent{typ, n})
	}
}
