package tree

import (
	"slices"
	"sync/atomic"
)

// Readers take no locks, so the writer must never change a version that a reader or a snapshot can see.
//  1. writable copies an entry's newest version if it is visible, and links the copy in front of it.
//  2. Publish raises the published zxid. A reader follows the links to the newest version at or below that zxid.
//  3. Sweep unlinks the versions that neither the published zxid nor a snapshot needs. A reader that races with it sees
//     that the published zxid has moved, and starts over.
//
// A version is frozen once it may be visible: Tree.frozenZxid is the newest zxid that was published or has a snapshot.
// A tombstone is a version that marks its znode as deleted. Sessions and properties, the servers' own replicated
// values, are entries too, hidden from clients.

// entry holds the versions of one path. After its znode is deleted, it stays while a reader or snapshot may need an
// older version.
type entry struct {
	path    string
	pathSum uint64 // hash of path for the digest; the same on every server
	head    atomic.Pointer[version]
	parent  *entry // writer only; nil for roots
	queued  bool   // writer only; the entry is in Tree.sweepPending or Tree.sweepReady
	held    bool   // writer only; the entry is in Tree.heldBySnapshots
}

// nodeKind tells znodes, sessions and properties apart. The numbers are part of the snapshot format.
type nodeKind uint8

const (
	kindPersistent nodeKind = iota
	kindEphemeral
	kindContainer
	kindTTL
	kindSession
	kindProperty
	kindRoot // of the hidden entries; never stored
)

// znode is the state of an entry in one version.
type znode struct {
	data            []byte // nil: null; never changed, shared by versions
	acl             *ACL
	children        *childSet // nil: none. Children; of a session, its ephemerals
	czxid           int64
	mzxid           int64
	pzxid           int64
	ctime           int64 // ms
	mtime           int64 // ms
	owner           int64 // ephemeral: session id; TTL: ms; session: timeout in ms; else 0
	dataSum         uint64
	sum             uint64 // what this version adds to the digest
	version         int32
	childrenCreated int32 // children ever created; the next sequence number
	aversion        int32 // ACL version; for a session, the server that owns it
	kind            nodeKind
	deleted         bool
	ownsChildren    bool // the child set was made for this version, so the writer may change it with the version
}

// These methods read the fields that TTL znodes and sessions reuse.

func (n *znode) ttl() int64            { return n.owner }
func (n *znode) sessionTimeout() int64 { return n.owner }
func (n *znode) sessionServer() uint8  { return uint8(n.aversion) }

// version is a znode between two zxids: its own and the next newer version's. Versions up to the frozen zxid are
// immutable but for prev, which sweeping shortens.
type version struct {
	zxid int64 // of the transaction that made the version; later ones change it in place until it is frozen
	prev atomic.Pointer[version]
	znode
}

// at returns the version of e at zxid z, or nil if there was none. If sure is false, the result is valid only if a
// snapshot pins z, or z is still the published zxid after the call. Otherwise a sweep may have removed the right
// version and left an older one.
func (e *entry) at(z int64) (v *version, sure bool) {
	v = e.head.Load()
	if v != nil && v.zxid <= z {
		return v, true
	}
	return v.asOf(z), false
}

// asOf follows the links from v, which may be nil, to the first version at or below z. It returns nil if there is none.
func (v *version) asOf(z int64) *version {
	for v != nil && v.zxid > z {
		v = v.prev.Load()
	}
	return v
}

// live returns the newest version if its znode exists. It is for the writer.
func (e *entry) live() *version {
	if e == nil {
		return nil
	}
	if v := e.head.Load(); v != nil && !v.deleted {
		return v
	}
	return nil
}

// pushVersion makes v, whose state is set, the newest version of e.
func (t *Tree) pushVersion(e *entry, v *version) {
	v.zxid = t.zxid
	old := e.head.Load()
	v.prev.Store(old)
	e.head.Store(v)
	if t.inMulti {
		t.changedByMulti = append(t.changedByMulti, e)
	}
	if old != nil || v.deleted {
		t.scheduleSweep(e)
	}
}

// writable returns the newest version of e for changing in place, pushing a copy unless nobody can see the newest one.
func (t *Tree) writable(e *entry) *version {
	v := e.head.Load()
	if v.zxid > t.frozenZxid {
		return v
	}
	w := &version{znode: v.znode}
	w.ownsChildren = false
	t.pushVersion(e, w)
	return w
}

// writableChildren returns the child set of w, a writable version, for changing in place.
func (w *version) writableChildren() *childSet {
	if !w.ownsChildren {
		w.children = w.children.clone()
		w.ownsChildren = true
	}
	return w.children
}

// scheduleSweep schedules an entry that got a second version, or a tombstone, for sweeping. The entry waits in
// sweepPending until the next publication, and then in sweepReady until Sweep gets to it. If a snapshot pins its old
// versions, the entry stays in heldBySnapshots until a snapshot closes.
func (t *Tree) scheduleSweep(e *entry) {
	if e.queued {
		return
	}
	if len(t.sweepPending) == 0 {
		t.sweepPendingZxid = t.zxid
	}
	e.queued = true
	t.sweepPending = append(t.sweepPending, e)
}

// sweepPerApply is how many entries an Apply sweeps; it exceeds what most transactions add, so the lists drain.
const sweepPerApply = 8

// Sweep unlinks the unreachable versions of up to n entries, and reports whether more entries are ready. Apply sweeps
// enough to keep up; an idle server may call Sweep to free the rest. Only the writer may call it.
func (t *Tree) Sweep(n int) bool {
	t.dropClosedSnapshots()
	if len(t.sweepPending) > 0 && t.sweepPendingZxid <= t.published.Load() {
		t.sweepReady = append(t.sweepReady, t.sweepPending...)
		clear(t.sweepPending)
		t.sweepPending = t.sweepPending[:0]
	}

	for ; n > 0 && len(t.sweepReady) > 0; n-- {
		last := len(t.sweepReady) - 1
		e := t.sweepReady[last]
		t.sweepReady[last] = nil
		t.sweepReady = t.sweepReady[:last]
		e.queued = false
		t.sweep(e)
	}

	if cap(t.sweepReady) > 4096 && len(t.sweepReady) == 0 { // free the array that a burst has grown
		t.sweepReady = nil
	}
	return len(t.sweepReady) > 0
}

// sweep unlinks e's unreachable versions, and e itself if only a tombstone is left. What cannot go yet is queued again.
func (t *Tree) sweep(e *entry) {
	head := e.head.Load()
	if head == nil {
		return
	}

	published := t.published.Load()
	t.unlinkUnseen(head, published)

	switch {
	case head.zxid > published: // sweep again after the next publication
		if head.deleted || head.prev.Load() != nil {
			t.scheduleSweep(e)
		}
	case head.prev.Load() != nil: // a snapshot pins an older version
		if !e.held {
			e.held = true
			t.heldBySnapshots = append(t.heldBySnapshots, e)
		}
	case head.deleted: // no snapshot needs e, since it has no version old enough to be pinned
		t.table.remove(e)
	}
}

// unlinkUnseen unlinks the versions behind head that neither readers nor open snapshots see.
func (t *Tree) unlinkUnseen(head *version, published int64) {
	// Keep the unpublished versions, and the one that readers see.
	oldestKept := head
	for oldestKept.zxid > published && oldestKept.prev.Load() != nil {
		oldestKept = oldestKept.prev.Load()
	}

	// Of the older versions, keep only the one that each open snapshot sees.
	for _, snapshot := range slices.Backward(t.openSnapshots) { // newest first, like the versions
		seen := oldestKept.asOf(snapshot.zxid)
		if seen == nil { // the entry is newer than the remaining snapshots
			break
		}
		if seen != oldestKept {
			oldestKept.prev.Store(seen)
			oldestKept = seen
		}
	}
	oldestKept.prev.Store(nil)
}

// dropClosedSnapshots forgets snapshots that were closed, and lets what they held be swept.
func (t *Tree) dropClosedSnapshots() {
	kept := t.openSnapshots[:0]
	for _, p := range t.openSnapshots {
		if !p.closed.Load() {
			kept = append(kept, p)
		}
	}

	if len(kept) == len(t.openSnapshots) {
		return
	}
	clear(t.openSnapshots[len(kept):])
	t.openSnapshots = kept
	for _, e := range t.heldBySnapshots {
		e.held = false
		if !e.queued {
			e.queued = true
			t.sweepReady = append(t.sweepReady, e)
		}
	}
	clear(t.heldBySnapshots)
	t.heldBySnapshots = t.heldBySnapshots[:0]
}
