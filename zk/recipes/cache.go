package recipes

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/zk"
)

// Cache is a live copy of a znode and its descendants, kept by a persistent recursive watch (ZooKeeper 3.6). Reads are
// local, and lag by the time that events take. Successive reads of one znode never go back in time. Quick changes are
// merged, however fast the reader is, so a Cache can miss a short-lived znode altogether. To see every value, use an
// uncompacted topic of package mq.
//
// A znode is listed among its parent's children exactly when it is in the copy. The copy omits a znode that an ACL
// hides from the client, and that znode's descendants. The fields Cversion, NumChildren and Pzxid of a Stat date
// from the last read of the znode itself.
//
// Watches report one znode at a time, so the copy can show half of a Multi. Keep values that must change together, such
// as a certificate and its key, in one znode.
type Cache struct {
	// OnEvent is called after every change of the copy, on the cache's own goroutine, so it delays later changes. It
	// may read the Cache and call the client, but must not call Sync or Close. Set it before Start.
	OnEvent func(CacheEvent)

	session *SharedSession            // nil unless the cache lasts beyond a session
	client  atomic.Pointer[zk.Client] // nil until a lasting cache has its first
	path    string
	inbox   inbox

	// The goroutine of the current run owns these.
	watched bool            // a watch was set in this run
	hidden  map[string]bool // znodes that the client may not read
	syncing []chan struct{} // requests of Sync that were taken from the inbox, and are not fulfilled yet

	staleReads staleReads // times the warnings about reads of a stale copy

	mu struct {
		sync.RWMutex
		nodes    map[string]CacheNode
		children map[string]map[string]struct{} // names, by the path of the parent
		online   context.Context                // lasts as long as the connection of the last full scan; nil while the copy is not known to be complete
		err      error

		run     *cacheRun // the current one; before Start, the one that Start will begin
		started bool      // Start is running, or has succeeded
		closed  bool
	}
}

// cacheRun is one run of the goroutine that updates a Cache. Only a Start that fails is followed by another run.
type cacheRun struct {
	cancel context.CancelFunc // nil until the run begins
	ready  chan struct{}      // closed when the first copy is complete
	done   chan struct{}      // closed when the goroutine has ended
}

func newCacheRun() *cacheRun { return &cacheRun{ready: make(chan struct{}), done: make(chan struct{})} }

// CacheNode is a znode in a Cache.
type CacheNode struct {
	Path string
	Data []byte // shared with other readers, so do not modify it
	Stat zk.Stat
}

// CacheEventType says what has changed. Its values are [CacheCreated], [CacheUpdated], [CacheDeleted] and
// [CacheInitialized].
type CacheEventType int

// The types of events. A znode that was deleted and recreated between two reads yields CacheDeleted, then CacheCreated.
const (
	CacheCreated CacheEventType = iota
	CacheUpdated
	CacheDeleted

	// CacheInitialized is reported once, when the copy is first complete.
	CacheInitialized
)

// String returns the type as one word.
func (t CacheEventType) String() string {
	if names := [...]string{"created", "updated", "deleted", "initialized"}; t >= 0 && int(t) < len(names) {
		return names[t]
	}
	return fmt.Sprintf("cache event type %d", int(t))
}

// CacheEvent is a change of a Cache. The events of one znode are in the order of its changes. Several changes may be
// reported as one event, and a child's event may precede its parent's.
type CacheEvent struct {
	Type CacheEventType
	Node CacheNode // for CacheDeleted, the znode's last state in the copy
}

// NewCache returns a Cache of path, which need not exist. The cache ends with the client's session.
func NewCache(c *zk.Client, path string) *Cache {
	k := newCache(path)
	k.client.Store(c)
	return k
}

// NewLastingCache returns a Cache that continues after a session has expired. Meanwhile it keeps its copy, and Stale is
// true. In the next session it reads the subtree again, and reports the net differences, including deletions. The cache
// ends with the SharedSession.
func NewLastingCache(session *SharedSession, path string) *Cache {
	k := newCache(path)
	k.session = session
	return k
}

func newCache(path string) *Cache {
	k := &Cache{path: path, hidden: make(map[string]bool)}
	k.mu.run = newCacheRun()
	k.inbox.wake = make(chan struct{}, 1)
	k.mu.nodes = make(map[string]CacheNode)
	k.mu.children = make(map[string]map[string]struct{})
	return k
}

// Start starts the goroutine that updates the copy, and returns when the copy is complete for the first time. After an
// error the copy is not updated, and Start may be called again. After a success, further calls return ErrTaken, or the
// error of Err once the cache has ended. After Close, Start returns ErrReleased.
func (k *Cache) Start(ctx context.Context) error {
	return wrapError("cache", k.path, k.start(ctx))
}

func (k *Cache) start(ctx context.Context) error {
	if k.client.Load() == nil && k.session == nil {
		return fmt.Errorf("%w: the Cache has neither a client nor a SharedSession", zk.ErrBadArguments)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	r, err := k.beginRun()
	if err != nil {
		return err
	}

	select {
	case <-r.ready:
		return nil
	case <-r.done:
		err = k.Err()
	case <-ctx.Done():
		r.cancel()
		<-r.done
		err = ctx.Err()
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.started = false
	return err
}

// beginRun starts the goroutine, unless the cache has been started or closed.
func (k *Cache) beginRun() (*cacheRun, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.closed {
		return nil, ErrReleased
	}
	if k.mu.started {
		return nil, cmp.Or(k.mu.err, errStarted)
	}

	if k.mu.run.cancel != nil { // an earlier Start has failed, and its run has ended
		k.mu.run = newCacheRun()
		k.mu.err = nil
	}
	k.mu.started = true
	lifetime, cancel := context.WithCancel(context.Background())
	k.mu.run.cancel = cancel
	go k.run(lifetime, k.mu.run)
	return k.mu.run, nil
}

// run updates the copy for as long as it can, and then records why it has stopped.
func (k *Cache) run(ctx context.Context, r *cacheRun) {
	defer close(r.done)
	// This error remains if updateLoop never returns, as after a test's FailNow in OnEvent.
	err := fmt.Errorf("%w: %s: OnEvent has exited its goroutine", ErrLost, escape.Brief(k.path))
	defer func() {
		k.staleReads.begin()
		k.unwatch()
		k.mu.Lock()
		defer k.mu.Unlock()
		k.mu.online = nil
		k.mu.err = err
	}()

	k.inbox.setClosed(false)
	cause := k.update(ctx, sync.OnceFunc(func() {
		k.notify(CacheInitialized, CacheNode{})
		close(r.ready)
	}))
	err = fmt.Errorf("%w: %s: %w", ErrLost, escape.Brief(k.path), cause)
	if ctx.Err() != nil {
		err = ErrReleased
	}
}

// Sync waits until the copy shows every write that was complete before the call, such as the caller's own, or a newer
// state. OnEvent has been called for those writes by then. Sync costs a round trip to the leader, which concurrent
// callers share. Without a connection it waits as long as ctx allows. If the cache ends first, Sync returns Err.
//
// While a callback of the client blocks, and so if a callback calls Sync, no event reaches the cache. Sync then waits
// for a second, and reads the whole subtree again.
func (k *Cache) Sync(ctx context.Context) error {
	select {
	case <-k.inbox.requestSync():
		return nil
	case <-k.Done():
		// Err is nil again if another goroutine has just repeated a failed Start.
		return wrapError("sync the cache of", k.path, cmp.Or(k.Err(), ErrReleased))
	case <-ctx.Done():
		return wrapError("sync the cache of", k.path, ctx.Err())
	}
}

// Close stops the updates, and leaves the copy as it is. Other watches that this client has on exactly the Cache's path
// get an EventWatchRemoved. Recipes set their watches again.
func (k *Cache) Close() {
	k.mu.Lock()
	r := k.mu.run
	if r.cancel != nil {
		r.cancel()
	} else if !k.mu.closed { // there is no goroutine to end the run
		k.mu.err = ErrReleased
		close(r.done)
	}
	k.mu.closed = true
	k.mu.Unlock()
	<-r.done
}

// Done returns a channel that is closed when the copy is no longer updated: its client or SharedSession has ended,
// Start has failed, or Close was called. Err says which. When Start is called again after a failure, Done returns a new
// channel.
func (k *Cache) Done() <-chan struct{} {
	k.mu.RLock()
	defer k.mu.RUnlock()
	return k.mu.run.done
}

// Err returns nil until Done is closed. Then it returns ErrLost with its cause, or ErrReleased after Close and after a
// Start whose context has ended.
func (k *Cache) Err() error {
	k.mu.RLock()
	defer k.mu.RUnlock()
	return k.mu.err
}

// Stale reports whether the copy may lag by more than an event's delay. The copy is stale during the first load,
// without a connection, while the cache reads the subtree again, and after the cache has ended. Reads of a copy that
// has had no connection or no session for 5 s are logged, once a minute.
func (k *Cache) Stale() bool {
	k.mu.RLock()
	defer k.mu.RUnlock()
	return k.mu.online == nil || k.mu.online.Err() != nil
}

// Node reads a znode from the copy.
func (k *Cache) Node(path string) (CacheNode, bool) {
	k.warnIfStale()
	k.mu.RLock()
	defer k.mu.RUnlock()
	n, ok := k.mu.nodes[path]
	return n, ok
}

// Children lists the names of a znode's children in the copy, sorted.
func (k *Cache) Children(path string) []string {
	k.warnIfStale()
	k.mu.RLock()
	defer k.mu.RUnlock()
	return slices.Sorted(maps.Keys(k.mu.children[path]))
}

// Len returns the number of znodes in the copy.
func (k *Cache) Len() int {
	k.mu.RLock()
	defer k.mu.RUnlock()
	return len(k.mu.nodes)
}

// All returns a snapshot of the copy, sorted by path.
func (k *Cache) All() iter.Seq[CacheNode] {
	k.warnIfStale()
	k.mu.RLock()
	defer k.mu.RUnlock()
	all := slices.SortedFunc(maps.Values(k.mu.nodes), func(a, b CacheNode) int { return strings.Compare(a.Path, b.Path) })
	return slices.Values(all)
}

// inbox holds the watch's events until updateLoop handles them. It lists each path once, so repeated changes do not
// enlarge it.
type inbox struct {
	wake chan struct{} // capacity 1

	mu struct {
		sync.Mutex
		pendingChanges
		isDirty map[string]bool // the paths in dirty
		synced  chan struct{}   // shared by the calls of Sync that updateLoop has not taken; nil: there are none
		closed  bool
	}
}

// onWatchEvent is the watch's callback. It does not block.
func (b *inbox) onWatchEvent(ev zk.Event) {
	b.mu.Lock()
	switch ev.Type {
	case zk.EventResync:
		b.mu.rescan = true
	case zk.EventWatchRemoved:
		b.mu.watchRemoved = true
		b.mu.rescan = true
	case zk.EventSession: // updateLoop watches the client itself, since this may come late, from an earlier one
	default:
		b.markDirtyLocked(ev.Path)
	}
	closed := b.mu.closed
	b.mu.Unlock()
	if !closed {
		wake.Up(b.wake)
	}
}

// requestRescan makes updateLoop read the whole subtree, as after a reconnect.
func (b *inbox) requestRescan() { b.onWatchEvent(zk.Event{Type: zk.EventResync}) }

// requestWatch makes updateLoop set the watch, and then read the whole subtree.
func (b *inbox) requestWatch() { b.onWatchEvent(zk.Event{Type: zk.EventWatchRemoved}) }

// requestSync returns a channel that updateLoop closes when the copy has caught up with the ensemble.
func (b *inbox) requestSync() <-chan struct{} {
	b.mu.Lock()
	if b.mu.synced == nil {
		b.mu.synced = make(chan struct{})
	}
	synced := b.mu.synced
	b.mu.Unlock()
	wake.Up(b.wake)
	return synced
}

// takeSync returns the channel of the requests since the last call, or nil.
func (b *inbox) takeSync() chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	synced := b.mu.synced
	b.mu.synced = nil
	return synced
}

func (b *inbox) markDirtyLocked(path string) {
	if b.mu.closed || b.mu.isDirty[path] {
		return
	}
	if b.mu.isDirty == nil {
		b.mu.isDirty = make(map[string]bool)
	}
	b.mu.isDirty[path] = true
	b.mu.dirty = append(b.mu.dirty, path)
}

// pendingChanges is the work that the watch's events have left for updateLoop.
type pendingChanges struct {
	dirty        []string // paths to read again, in the order of their first events
	rescan       bool     // events were missed
	watchRemoved bool     // the watch is not armed any more
}

// take empties the inbox.
func (b *inbox) take() pendingChanges {
	b.mu.Lock()
	defer b.mu.Unlock()
	changes := b.mu.pendingChanges
	b.mu.pendingChanges = pendingChanges{}
	b.mu.isDirty = nil
	return changes
}

// setClosed makes the inbox ignore events between runs, since a watch may outlast its run.
func (b *inbox) setClosed(closed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.closed = closed
}
