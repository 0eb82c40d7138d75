package watch

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Kind is a way of watching.
type Kind uint8

// The kinds of watches. Exist is armed as Data; it differs in what a reconnecting client has missed (see Missed).
const (
	Data Kind = iota + 1
	Exist
	Child
	Persistent
	PersistentRecursive
)

// modes is a set of ways in which one watcher watches one path.
type modes uint8

const (
	onData modes = 1 << iota
	onChild
	persistent
	recursive
)

func (k Kind) modes() modes {
	switch k {
	case Data, Exist:
		return onData
	case Child:
		return onChild
	case Persistent:
		return persistent
	case PersistentRecursive:
		return recursive
	}
	return 0
}

// Table holds the watches of one server. Its zero value is not usable; see New.
type Table[V any] struct {
	paths            map[string]*watchedPath[V] // only paths that have watches
	watchers         int                        // with any watch
	recursiveWatches int                        // 0: no parent needs looking at
	data             int                        // registrations with a data, persistent or recursive watch
	child            int                        // registrations with a child or persistent watch
	bytes            int                        // the estimated memory of all watches
	eventSeq         uint64                     // numbers the calls of Trigger, to detect duplicate watchers
}

// Watcher is a receiver of events. The caller sets Value, such as a connection, and a unique ID, which orders
// notifications. The other fields belong to the Table.
type Watcher[V any] struct {
	ID    uint64
	Value V

	first        *registration[V] // its watches, in no order
	bytes        int              // the estimated memory of its watches
	lastEventSeq uint64           // Table.eventSeq of the last event that it heard of
}

// registration is a watcher's watches of one path. It is in two lists: the path's, for events, and the watcher's, for
// removing the watches of a closed connection.
type registration[V any] struct {
	watcher    *Watcher[V]
	modes      modes
	watched    *watchedPath[V]
	prev, next *registration[V] // of the watcher
}

// watchedPath is a path that is watched.
type watchedPath[V any] struct {
	path string
	list []slot[V] // ordered by id
}

// slot repeats the watcher's id, so that a search follows no pointers.
type slot[V any] struct {
	id  uint64
	reg *registration[V]
}

func (p *watchedPath[V]) find(id uint64) (int, bool) {
	return slices.BinarySearchFunc(p.list, id, func(s slot[V], id uint64) int { return cmp.Compare(s.id, id) })
}

// New returns an empty table.
func New[V any]() *Table[V] { return &Table[V]{paths: map[string]*watchedPath[V]{}} }

// Add arms a watch and reports whether it was not armed already. An unknown kind arms nothing. Unlike the other
// methods, Add retains path.
func (t *Table[V]) Add(path string, kind Kind, w *Watcher[V]) bool {
	m := kind.modes()
	if m == 0 {
		return false
	}

	p := t.paths[path]
	if p == nil {
		p = &watchedPath[V]{path: path}
		t.paths[path] = p
	}
	i, found := p.find(w.ID)
	if !found {
		reg := &registration[V]{watcher: w, watched: p}
		p.list = slices.Insert(p.list, i, slot[V]{w.ID, reg})
		t.link(reg)
	}

	reg := p.list[i].reg
	if reg.modes&m != 0 {
		return false
	}
	was := reg.modes
	reg.modes |= m
	if m == recursive {
		t.recursiveWatches++
	}
	t.updateCounts(was, reg.modes)
	return true
}

// updateCounts updates the statistics when a watcher's modes at a path change.
func (t *Table[V]) updateCounts(was, is modes) {
	t.data += is.countIfAny(onData|persistent|recursive) - was.countIfAny(onData|persistent|recursive)
	t.child += is.countIfAny(onChild|persistent) - was.countIfAny(onChild|persistent)
}

func (m modes) countIfAny(set modes) int {
	if m&set != 0 {
		return 1
	}
	return 0
}

func (t *Table[V]) link(reg *registration[V]) {
	w := reg.watcher
	reg.next = w.first
	if reg.next != nil {
		reg.next.prev = reg
	} else {
		t.watchers++
	}
	w.first = reg
	w.bytes += Cost(reg.watched.path)
	t.bytes += Cost(reg.watched.path)
}

func (t *Table[V]) unlink(reg *registration[V]) {
	w := reg.watcher
	if reg.prev != nil {
		reg.prev.next = reg.next
	} else {
		w.first = reg.next
	}
	if w.first == nil {
		t.watchers--
	}
	if reg.next != nil {
		reg.next.prev = reg.prev
	}
	w.bytes -= Cost(reg.watched.path)
	t.bytes -= Cost(reg.watched.path)
}

// Trigger appends to dst the watchers that hear of an event, in the order of their ids, each once, and disarms the
// one-shot watches that it spends.
func (t *Table[V]) Trigger(dst []*Watcher[V], typ jute.EventType, path string) []*Watcher[V] {
	if len(t.paths) == 0 {
		return dst
	}

	var notified, consumed modes
	switch typ {
	case jute.EventCreated, jute.EventDataChanged:
		notified = onData | persistent | recursive
		consumed = onData
	case jute.EventDeleted:
		notified = onData | onChild | persistent | recursive
		consumed = onData | onChild
	case jute.EventChildrenChanged:
		notified = onChild | persistent
		consumed = onChild
	default:
		return dst
	}

	start := len(dst)
	eventSeq := noDuplicates
	if t.recursiveWatches > 0 { // a watcher may match at the path and at its ancestors
		t.eventSeq++
		eventSeq = t.eventSeq
	}
	if p := t.paths[path]; p != nil {
		dst = p.appendWatchers(dst, notified, eventSeq)
		t.disarm(p, consumed)
	}

	if t.recursiveWatches == 0 || notified&recursive == 0 {
		return dst
	}
	ancestorsStart := len(dst)
	for ancestor := path; len(ancestor) > 1; {
		ancestor = ancestor[:max(strings.LastIndexByte(ancestor, '/'), 0)]
		if ancestor == "" {
			ancestor = "/"
		}
		if p := t.paths[ancestor]; p != nil {
			dst = p.appendWatchers(dst, recursive, eventSeq)
		}
	}
	if len(dst) > ancestorsStart {
		slices.SortFunc(dst[start:], func(a, b *Watcher[V]) int { return cmp.Compare(a.ID, b.ID) })
	}
	return dst
}

// noDuplicates is the eventSeq of an event that no watcher can match twice.
const noDuplicates uint64 = 0

// appendWatchers appends the watchers that have one of the modes m, except those already appended for this event.
func (p *watchedPath[V]) appendWatchers(dst []*Watcher[V], m modes, eventSeq uint64) []*Watcher[V] {
	for _, s := range p.list {
		if s.reg.modes&m == 0 {
			continue
		}
		w := s.reg.watcher
		if eventSeq != noDuplicates {
			if w.lastEventSeq == eventSeq {
				continue
			}
			w.lastEventSeq = eventSeq
		}
		dst = append(dst, s.reg.watcher)
	}
	return dst
}

// disarm removes the modes m from all watchers of a path.
func (t *Table[V]) disarm(p *watchedPath[V], m modes) {
	kept := p.list[:0]
	for _, s := range p.list {
		was := s.reg.modes
		s.reg.modes &^= m
		t.updateCounts(was, s.reg.modes)
		if s.reg.modes != 0 {
			kept = append(kept, s)
		} else {
			t.unlink(s.reg)
		}
	}
	t.shrink(p, len(kept))
}

// shrink keeps the first n watchers of a path.
func (t *Table[V]) shrink(p *watchedPath[V], n int) {
	clear(p.list[n:])
	p.list = p.list[:n]
	if n == 0 {
		delete(t.paths, p.path)
	}
}

// modesOfType translates a WatcherType of the wire (jute.WatcherChildren and so on); 0 is an unknown one.
func modesOfType(watcherType int32) modes {
	switch watcherType {
	case jute.WatcherChildren:
		return onChild
	case jute.WatcherData:
		return onData
	case jute.WatcherPersistent:
		return persistent
	case jute.WatcherPersistentRecursive:
		return recursive
	case jute.WatcherAny:
		return onData | onChild | persistent | recursive
	}
	return 0
}

// ValidWatcherType reports whether checkWatches and removeWatches know the type.
func ValidWatcherType(watcherType int32) bool { return modesOfType(watcherType) != 0 }

// Contains reports whether the watcher has a watch of the type on the path (checkWatches).
func (t *Table[V]) Contains(path string, watcherType int32, w *Watcher[V]) bool {
	p := t.paths[path]
	if p == nil {
		return false
	}
	i, found := p.find(w.ID)
	return found && p.list[i].reg.modes&modesOfType(watcherType) != 0
}

// Remove disarms a watcher's watches of the type on the path and reports whether there was one (removeWatches).
func (t *Table[V]) Remove(path string, watcherType int32, w *Watcher[V]) bool {
	p := t.paths[path]
	m := modesOfType(watcherType)
	if p == nil {
		return false
	}
	i, found := p.find(w.ID)
	if !found || p.list[i].reg.modes&m == 0 {
		return false
	}

	reg := p.list[i].reg
	if reg.modes&m&recursive != 0 {
		t.recursiveWatches--
	}
	was := reg.modes
	reg.modes &^= m
	t.updateCounts(was, reg.modes)
	if reg.modes == 0 {
		t.unlink(reg)
		copy(p.list[i:], p.list[i+1:])
		t.shrink(p, len(p.list)-1)
	}
	return true
}

// RemoveSome disarms everything that the watcher has on up to n paths, and reports whether there is more.
func (t *Table[V]) RemoveSome(w *Watcher[V], n int) bool {
	for ; n > 0 && w.first != nil; n-- {
		t.Remove(w.first.watched.path, jute.WatcherAny, w)
	}
	return w.first != nil
}

// Stats counts watches.
type Stats struct {
	Watchers int // with any watch
	Paths    int // with any watch
	Data     int // on data lists: data, persistent and recursive ones
	Child    int // on child lists: child and persistent ones
	Bytes    int // of all watchers, see Bytes
}

// Stats returns the table's counts. It takes constant time, because any client can request it with a four-letter word.
func (t *Table[V]) Stats() Stats {
	return Stats{Watchers: t.watchers, Paths: len(t.paths), Data: t.data, Child: t.child, Bytes: t.bytes}
}

// pathOverhead is about what the table needs for a path beside its characters.
const pathOverhead = 128

// Cost is what a watcher's first watch on a path adds to its Bytes.
func Cost(path string) int { return len(path) + pathOverhead }

// Bytes returns about how much memory the watcher's watches take.
func (w *Watcher[V]) Bytes() int { return w.bytes }

// ByPath calls f for each path that is watched, in order, with its watchers in order. f must not change the table or
// keep the slice.
func (t *Table[V]) ByPath(f func(path string, watchers []*Watcher[V])) {
	var ws []*Watcher[V]
	for _, path := range slices.Sorted(maps.Keys(t.paths)) {
		ws = ws[:0]
		for _, s := range t.paths[path].list {
			ws = append(ws, s.reg.watcher)
		}
		f(path, ws)
	}
}

// Missed returns the event that a watch missed while its client was disconnected. rel is the last zxid that the client
// saw, from setWatches. If missed is true, the caller sends the event at once; otherwise it arms the watch again. mzxid
// and pzxid are ignored if the znode does not exist. Persistent watches are always armed again.
func Missed(kind Kind, exists bool, mzxid, pzxid, rel int64) (typ jute.EventType, missed bool) {
	switch {
	case kind == Exist && exists:
		return jute.EventCreated, true
	case (kind == Data || kind == Child) && !exists:
		return jute.EventDeleted, true
	case kind == Data && mzxid > rel:
		return jute.EventDataChanged, true
	case kind == Child && pzxid > rel:
		return jute.EventChildrenChanged, true
	}
	return jute.EventNone, false
}
