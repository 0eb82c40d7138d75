package zk

import (
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// watchKind is which of a client's lists a watch is in. The code relies on the order of the kinds. The exported
// WatchKind is another type: the caller's selection in RemoveWatches.
type watchKind uint8

const (
	watchData  watchKind = iota // get, and exists of a znode that exists
	watchExist                  // exists of a missing znode
	watchChild
	watchPersistent
	watchRecursive
	watchKinds
)

// watchTable holds a client's watches by kind and server path. A server sends one event for a path however many
// watches it has, so the client finds the callbacks here.
type watchTable [watchKinds]map[string][]*watcher

// add arms w, unless it is armed already.
func (t *watchTable) add(kind watchKind, path string, w *watcher) {
	if slices.Contains(t[kind][path], w) {
		return
	}
	if t[kind] == nil {
		t[kind] = make(map[string][]*watcher)
	}
	t[kind][path] = append(t[kind][path], w)
}

// take appends to ws the watches of a kind on path, removing them.
func (t *watchTable) take(ws []*watcher, kind watchKind, path string) []*watcher {
	found, ok := t[kind][path]
	if !ok {
		return ws
	}
	delete(t[kind], path)
	if ws == nil {
		return found
	}
	return appendNew(ws, found)
}

// appendNew appends the watchers of more that ws lacks.
func appendNew(ws, more []*watcher) []*watcher {
	for _, w := range more {
		if !slices.Contains(ws, w) {
			ws = append(ws, w)
		}
	}
	return ws
}

// fire returns the watchers of an event, and removes the one-shot ones. The rules are those of ZooKeeper's
// ZKWatchManager.materialize.
func (t *watchTable) fire(typ EventType, path string) []*watcher {
	var oneShotKinds []watchKind
	switch typ {
	case EventCreated, EventDataChanged:
		oneShotKinds = []watchKind{watchData, watchExist}
	case EventChildrenChanged:
		oneShotKinds = []watchKind{watchChild}
	case EventDeleted:
		oneShotKinds = []watchKind{watchData, watchExist, watchChild}
	}

	var ws []*watcher
	for _, kind := range oneShotKinds {
		if len(t[kind]) > 0 {
			ws = t.take(ws, kind, path)
		}
	}

	if len(t[watchPersistent]) > 0 {
		ws = appendNew(ws, t[watchPersistent][path])
	}
	if typ == EventChildrenChanged || len(t[watchRecursive]) == 0 {
		return ws
	}

	for {
		ws = appendNew(ws, t[watchRecursive][path])
		if path == "/" {
			return ws
		}
		path = ParentPath(path)
	}
}

// remove removes and returns the watchers of a kind on path, for RemoveWatches.
func (t *watchTable) remove(kind WatchKind, path string) []*watcher {
	var ws []*watcher
	if kind == DataWatches || kind == AnyWatches {
		ws = t.take(ws, watchData, path)
		ws = t.take(ws, watchExist, path)
	}

	if kind == ChildWatches || kind == AnyWatches {
		ws = t.take(ws, watchChild, path)
	}
	if kind == PersistentWatches || kind == AnyWatches {
		ws = t.take(ws, watchPersistent, path)
	}

	if kind == RecursiveWatches || kind == AnyWatches {
		ws = t.take(ws, watchRecursive, path)
	}
	return ws
}

// each calls fn for every path with watches of the kinds from through to, in the order of paths.
func (t *watchTable) each(from, to watchKind, fn func(path string, ws []*watcher)) {
	byPath := make(map[string][]*watcher)
	for k := from; k <= to; k++ {
		for path, ws := range t[k] {
			byPath[path] = appendNew(byPath[path], ws)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(byPath)) {
		fn(path, byPath[path])
	}
}

// rearmChunkBytes bounds the paths in one setWatches: a server takes no request
// above 1 MiB, and ZooKeeper's own client cuts at 128 KiB (ZOOKEEPER-706).
const rearmChunkBytes = 128 << 10

// rearmFrames returns the requests that arm all watches on a new connection. It uses setWatches2, which older
// servers lack, only for persistent watches. The client has received all events up to the zxid seen.
func (t *watchTable) rearmFrames(seen int64) []byte {
	useSetWatches2 := len(t[watchPersistent]) > 0 || len(t[watchRecursive]) > 0
	var frames []byte
	q := jute.SetWatchesRequest{Two: useSetWatches2, RelativeZxid: seen}
	lists := [watchKinds]*[]string{
		watchData: &q.Data, watchExist: &q.Exist, watchChild: &q.Child,
		watchPersistent: &q.Persistent, watchRecursive: &q.PersistentRecursive,
	}
	size := 0
	flush := func() {
		if size == 0 {
			return
		}
		op := jute.OpSetWatches
		if useSetWatches2 {
			op = jute.OpSetWatches2
		}
		start := len(frames)
		frames = jute.BeginFrame(frames)
		frames = (&jute.RequestHeader{Xid: jute.XidSetWatches, Op: op}).Append(frames)
		frames = jute.EndFrame(q.Append(frames), start)
		q = jute.SetWatchesRequest{Two: useSetWatches2, RelativeZxid: seen}
		size = 0
	}

	for _, k := range [...]watchKind{watchData, watchExist, watchRecursive, watchChild, watchPersistent} {
		if k == watchChild && len(t[watchRecursive]) > 0 && len(t[watchChild]) > 0 {
			// Within one request a server arms recursive watches last, which would silence the child watches on older
			// servers (see rearmPathFrames). So the child watches go into a later request.
			flush()
		}
		for _, path := range slices.Sorted(maps.Keys(t[k])) {
			if size > 0 && size+len(path)+4 > rearmChunkBytes {
				flush()
			}
			*lists[k] = append(*lists[k], strings.Clone(path))
			size += len(path) + 4 // with its length prefix
		}
	}
	flush()
	return frames
}

// rearmPathFrames returns the requests that arm the other watches on a path again, after r has armed or removed one
// there. It leaves out the watches that a request in sent removes.
//
// ZooKeeper 3.6 to 3.8 keeps only a client's newest watch mode for a path (ZOOKEEPER-4466, -4471). Without these
// requests, a one-shot watch would silently end a persistent one, and a recursive watch would silence a child watch.
// A persistent and a recursive watch still cannot share a path on those servers.
func (t *watchTable) rearmPathFrames(r *request, sent *requestList, seen int64) []byte {
	// One-shot watches alone do not displace each other.
	if r.watchKind != watchRecursive && len(t[watchPersistent])+len(t[watchRecursive]) == 0 {
		return nil
	}

	kind, ok := r.changedWatchKind()
	if !ok {
		return nil
	}

	var toRearm watchTable // the watches to arm again, without their callbacks
	needed := false
	armed := func(k watchKind) bool { return len(t[k][r.watchPath]) > 0 }
	rearm := func(k watchKind) {
		if armed(k) {
			toRearm[k] = map[string][]*watcher{r.watchPath: nil}
			needed = true
		}
	}
	switch kind {
	case watchData, watchExist:
		rearm(watchPersistent)
		if armed(watchRecursive) {
			rearm(watchRecursive)
			rearm(watchChild) // which the recursive watch silences in turn
		}
	case watchChild:
		rearm(watchPersistent)
	case watchRecursive:
		rearm(watchChild)
	}
	if !needed {
		return nil
	}

	for x := sent.head; x != nil; x = x.next {
		if x.typ == jute.OpRemoveWatches {
			toRearm.remove(x.removeKind, x.watchPath)
		}
	}
	return toRearm.rearmFrames(seen)
}

// changedWatchKind returns the kind of watch that r arms, or the kind of one-shot watch that r removes.
func (r *request) changedWatchKind() (_ watchKind, ok bool) {
	switch {
	case r.watcher != nil:
		return r.watchKind, true
	case r.typ == jute.OpRemoveWatches && r.removeKind == ChildWatches:
		return watchChild, true
	case r.typ == jute.OpRemoveWatches && r.removeKind == DataWatches:
		return watchData, true
	}
	return 0, false
}
