package sharepartition

import (
	"container/heap"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A rotation chooses the key whose record starts next (key_turns.go): of the keys within their limits, the one with the
// fewest running records, and among those the one that has waited longest. Its times do not follow the clock's
// steps.
//
// Members may have different filters. So a key's queued records are in lanes, one for each set of filters that is known
// to exclude them, and each such set has its own heap of lanes. Usually a key has one lane, and there is one heap.

// parkedMax is how many parked entries a key may have before its new records wait, in a partition that is half full.
// One key's failures must not use up the entries of all.
const parkedMax = 100

// longAgo is a time before all others, to which a duration can be added.
const longAgo = math.MinInt64 / 2

// slot says what an entry takes of its key's limits.
type slot uint8

const (
	noSlot  slot = iota
	parked       // only an entry: it has left its chain, and waits, as for a retry
	granted      // it has got a turn, and is free
	running      // a member has it, or may have it
	ending       // its delivery has ended, but that is not saved yet
)

type rotation struct {
	limits  share.KeyTurns
	keys    map[uint64]*keyState // those that have queued records, slots or a wait
	ready   []*readyLanes
	resting indexedHeap[*keyState] // the keys with a wait, by its end
	tickets int64
	now     int64
	crowded bool // the partition was about half full at the last turn
}

type keyState struct {
	heapIndex
	hash           uint64
	slots          [ending + 1]int32 // counts the entries of each kind but noSlot
	ticket         int64             // rises when a turn begins or ends
	startedAt      int64
	postponedUntil int64
	postponements  []postponement // of which postponedUntil is the latest
	restsUntil     int64
	head           int64 // the offset of the queued entry that is still in the key's chain, or noHead
	headIsNext     bool  // the head alternates with the other entries, so that retries cannot starve it
	lanes          []*lane
}

const noHead = -1

// postponement is a record whose key waits with it.
type postponement struct{ offset, until int64 }

// lane has the offsets of some queued entries of a key, oldest first. An entry may have left that phase since.
type lane struct {
	heapIndex
	key     *keyState
	ready   *readyLanes
	offsets []int64
}

// readyLanes has the lanes from which a record may start, of those with one entry.excludingFilters.
type readyLanes struct {
	indexedHeap[*lane]
	excluding uint64
}

func newRotation(limits share.KeyTurns) *rotation {
	r := &rotation{limits: limits, keys: map[uint64]*keyState{}, now: longAgo}
	r.resting.less = func(a, b *keyState) bool { return a.restsUntil < b.restsUntil }
	return r
}

// handlers returns how many handlers a key's records occupy. busy adds the records that a new leader would count too.
func (k *keyState) handlers() int { return int(k.slots[granted] + k.slots[running]) }

func (k *keyState) busy() int { return k.handlers() + int(k.slots[ending]) }

func (k *keyState) goesBefore(other *keyState) bool {
	if k.handlers() != other.handlers() {
		return k.handlers() < other.handlers()
	}
	return k.ticket < other.ticket
}

// hasLimits is false for the records without a key, and for those whose key is not known yet.
func (k *keyState) hasLimits() bool { return k.hash > share.Keyless }

// key returns a key's state, and adds it if necessary. The caller calls place afterwards.
func (r *rotation) key(hash uint64) *keyState {
	k := r.keys[hash]
	if k == nil {
		k = &keyState{hash: hash, head: noHead, startedAt: longAgo, postponedUntil: longAgo}
		r.sendToBack(k)
		r.keys[hash] = k
	}
	return k
}

// sendToBack puts a key behind the others that are equally busy. The caller calls place afterwards.
func (r *rotation) sendToBack(k *keyState) {
	r.tickets++
	k.ticket = r.tickets
}

// laneOf returns a key's lane for a set of filters, and adds it if necessary.
func (r *rotation) laneOf(k *keyState, excluding uint64) *lane {
	for _, l := range k.lanes {
		if l.ready.excluding == excluding {
			return l
		}
	}

	i := slices.IndexFunc(r.ready, func(h *readyLanes) bool { return h.excluding == excluding })
	if i < 0 {
		i = len(r.ready)
		r.ready = append(r.ready, &readyLanes{excluding: excluding})
		r.ready[i].less = func(a, b *lane) bool { return a.key.goesBefore(b.key) }
	}
	l := &lane{key: k, ready: r.ready[i]}
	k.lanes = append(k.lanes, l)
	return l
}

func (r *rotation) enqueue(e *entry) {
	k := r.key(e.key)
	l := r.laneOf(k, e.excludingFilters)
	if e.link == share.UntilTurn && e.excludingFilters == 0 {
		k.head = e.offset
	} else {
		l.offsets = append(l.offsets, e.offset)
	}
	if e.requeued { // it keeps its place before the key's new records
		k.headIsNext = false
	}
	r.place(k)
}

// first returns the lane whose turn it is for a fetch, or nil. bit is that of the fetch's filter.
func (r *rotation) first(bit uint64) (first *lane) {
	for _, h := range r.ready {
		if h.excluding&bit != 0 || h.Len() == 0 {
			continue
		}
		if l := h.items[0]; first == nil || l.key.goesBefore(first.key) {
			first = l
		}
	}
	return first
}

// dequeue takes a lane's next offset, and moves its key to the back. It returns noHead if the lane has none to offer.
// The caller then calls move or place.
func (r *rotation) dequeue(l *lane) (offset int64) {
	k := l.key
	r.sendToBack(k)
	switch {
	case r.offersHead(l) && (k.headIsNext || len(l.offsets) == 0):
		offset = k.head
		k.head = noHead
		k.headIsNext = false
	case len(l.offsets) > 0:
		offset = l.offsets[0]
		l.offsets = l.offsets[1:]
		k.headIsNext = true
	default:
		offset = noHead
	}
	return offset
}

func (r *rotation) offersHead(l *lane) bool {
	return l.ready.excluding == 0 && l.key.head != noHead && !r.holdsBackHead(l.key)
}

func (r *rotation) holdsBackHead(k *keyState) bool { return r.crowded && k.slots[parked] >= parkedMax }

// noteFill sets crowded by how many entries the partition has, of how many. The end of crowding visits every key, so it
// comes at a lower level than the start.
func (r *rotation) noteFill(entries, limit int) {
	switch {
	case entries > limit/2:
		r.crowded = true
	case r.crowded && entries <= limit/2-limit/16:
		r.crowded = false
		r.placeAll()
	}
}

// move changes the slot of one entry of a key.
func (r *rotation) move(hash uint64, from, to slot) {
	k := r.key(hash)
	if from != noSlot {
		k.slots[from]--
	}
	if to != noSlot {
		k.slots[to]++
	}
	if from == running { // the key has not waited while the record ran
		r.sendToBack(k)
	}
	r.place(k)
}

// noteStart begins a key's interval. The caller then calls move.
func (r *rotation) noteStart(hash uint64, now int64) { r.key(hash).startedAt = now }

// undoStart ends the interval that began at a time, unless the key has started a record since. The caller then calls
// move.
func (r *rotation) undoStart(hash uint64, at int64) {
	if k := r.key(hash); k.startedAt == at {
		k.startedAt = longAgo
	}
}

// postpone makes a key wait until a time, at least, together with the record at an offset.
func (r *rotation) postpone(hash uint64, offset, until int64) {
	k := r.key(hash)
	k.postponements = slices.DeleteFunc(k.postponements, func(p postponement) bool { return p.until <= r.now })
	k.postponements = append(k.postponements, postponement{offset, until})
	k.postponedUntil = max(k.postponedUntil, until)
	r.place(k)
}

// resumeAfter ends the postponement that the record at an offset, which has ended, has asked for.
func (r *rotation) resumeAfter(hash uint64, offset int64) {
	k := r.keys[hash]
	if k == nil || k.postponedUntil <= r.now {
		return
	}
	k.postponements = slices.DeleteFunc(k.postponements, func(p postponement) bool { return p.offset == offset })
	k.postponedUntil = longAgo
	for _, p := range k.postponements {
		k.postponedUntil = max(k.postponedUntil, p.until)
	}
	r.place(k)
}

// resume ends a key's postponement.
func (r *rotation) resume(hash uint64) {
	k := r.key(hash)
	k.postponements = nil
	k.postponedUntil = longAgo
	r.place(k)
}

func (r *rotation) lacksSlot(k *keyState) bool {
	return k.hasLimits() && r.limits.KeyConcurrency > 0 && k.busy() >= r.limits.KeyConcurrency
}

// mayStart reports whether a key's limits allow another turn.
func (r *rotation) mayStart(k *keyState) bool {
	intervalIsAhead := k.hasLimits() && r.limits.KeyInterval > 0 && k.slots[granted] > 0
	return k.restsUntil <= r.now && !intervalIsAhead && !r.lacksSlot(k)
}

func (r *rotation) isLimited(hash uint64) bool {
	k := r.keys[hash]
	return k != nil && !r.mayStart(k)
}

// place puts a key and its lanes into the heaps that their state calls for, and forgets a key that has no state.
func (r *rotation) place(k *keyState) {
	k.restsUntil = longAgo
	if k.hasLimits() {
		k.restsUntil = k.postponedUntil
	}
	if k.hasLimits() && r.limits.KeyInterval > 0 {
		k.restsUntil = max(k.restsUntil, k.startedAt+r.limits.KeyInterval+1) // startedAt is rounded down
	}
	rests := k.restsUntil > r.now
	r.resting.set(k, rests)

	mayStart := r.mayStart(k)
	isQueued := k.head != noHead
	for _, l := range k.lanes {
		isQueued = isQueued || len(l.offsets) > 0
		l.ready.set(l, mayStart && (len(l.offsets) > 0 || r.offersHead(l)))
	}
	if !rests && !isQueued && k.busy() == 0 && k.slots[parked] == 0 {
		delete(r.keys, k.hash)
	}
}

// advance ends the waits that are over.
func (r *rotation) advance(now int64) {
	r.now = max(r.now, now)
	for r.resting.Len() > 0 && r.resting.items[0].restsUntil <= r.now {
		r.place(r.resting.items[0])
	}
}

func (r *rotation) setLimits(limits share.KeyTurns) {
	if limits == r.limits {
		return
	}
	r.limits = limits
	r.placeAll()
}

func (r *rotation) placeAll() {
	for _, k := range r.keys {
		r.place(k)
	}
}

// prune removes the entries that are no longer queued from the lanes.
func (r *rotation) prune(isQueued func(offset int64) bool) {
	for _, k := range r.keys {
		for _, l := range k.lanes {
			l.offsets = slices.DeleteFunc(l.offsets, func(offset int64) bool { return !isQueued(offset) })
		}
		r.place(k)
	}
}

// mergeLanes is called when no entry is known to be excluded any more.
func (r *rotation) mergeLanes() {
	if !slices.ContainsFunc(r.ready, func(h *readyLanes) bool { return h.excluding != 0 }) {
		return
	}
	r.ready = nil
	for _, k := range r.keys {
		lanes := k.lanes
		k.lanes = nil
		merged := r.laneOf(k, 0)
		for _, l := range lanes {
			merged.offsets = append(merged.offsets, l.offsets...)
		}
		r.place(k)
	}
}

// heapIndex is an item's position in an indexedHeap, counted from 1. It is 0 outside the heap.
type heapIndex int32

func (i *heapIndex) index() *heapIndex { return i }

// indexedHeap is a heap whose items can be moved and removed.
type indexedHeap[T interface{ index() *heapIndex }] struct {
	items []T
	less  func(a, b T) bool
}

// set adds an item or corrects its position, or removes it.
func (h *indexedHeap[T]) set(item T, included bool) {
	switch i := int(*item.index()); {
	case included && i == 0:
		heap.Push(h, item)
	case included:
		heap.Fix(h, i-1)
	case i > 0:
		heap.Remove(h, i-1)
	}
}

func (h *indexedHeap[T]) Len() int { return len(h.items) }

func (h *indexedHeap[T]) Less(i, j int) bool { return h.less(h.items[i], h.items[j]) }

func (h *indexedHeap[T]) Swap(i, j int) {
	h.items[i], h.items[j] = h.items[j], h.items[i]
	*h.items[i].index() = heapIndex(i + 1)
	*h.items[j].index() = heapIndex(j + 1)
}

func (h *indexedHeap[T]) Push(item any) {
	h.items = append(h.items, item.(T))
	*item.(T).index() = heapIndex(len(h.items))
}

func (h *indexedHeap[T]) Pop() any {
	last := len(h.items) - 1
	item := h.items[last]
	h.items = slices.Delete(h.items, last, last+1)
	*item.index() = 0
	return item
}
