package tree

import (
	"hash/maphash"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Config configures a Tree. The zero value is ready to use.
type Config struct {
	Schemes map[string]Scheme // by name; nil: DefaultSchemes. The same on every server; not changed after New
}

// Tree is the replicated state of a server: its znodes, sessions and properties. One goroutine, the writer, applies
// transactions and publishes them. Any goroutine may read the published state without locks, because each path has an
// entry with a chain of versions, and a visible version never changes.
//
// To change an entry, the writer calls writable, which adds a copy of the newest version if a reader may see that one.
// A deletion leaves a tombstone version. Sweep later unlinks the versions that no reader needs.
type Tree struct {
	table          table // all entries, by path
	root           *entry
	config         *entry
	sessions       *entry // hidden entry whose children are the sessions
	props          *entry // hidden entry whose children are the properties
	reap           *entry // hidden entry that lists the containers and TTL znodes
	schemes        map[string]Scheme
	published      atomic.Int64
	publishedStats atomicStats

	// Owned by the writer.
	applied    int64  // last transaction applied
	zxid       int64  // the one being applied, or applied
	frozenZxid int64  // versions up to here may be visible: the newest of published and snapshots
	digest     uint64 // the sum of the checksums of the live versions
	stats      Stats
	acls       map[string]*ACL // lists that znodes share, by their encoding
	aclBuf     []jute.ACL
	keyBuf     []byte
	pathBuf    []byte
	toDelete   []*entry // the ephemerals that closeSession is deleting

	lastOpenSession int64 // the last one found open, or 0: a session's writes come in runs

	quotas     map[string]quota // by the path that they are on; nil: none
	quotasUndo []quotaUndo      // of the current multi

	inMulti        bool
	changedByMulti []*entry // by the current multi

	openSnapshots    []*Snapshot // open ones, oldest first
	sweepPending     []*entry    // entries with old versions, to be swept after the next publication
	sweepPendingZxid int64       // the zxid at which the first of sweepPending was queued
	sweepReady       []*entry    // entries whose old versions Sweep may unlink now
	heldBySnapshots  []*entry    // entries to sweep again when a snapshot closes
}

// Stats counts what a tree holds.
type Stats struct {
	Znodes     int64 // the special ones included
	Ephemerals int64
	Sessions   int64
	DataBytes  int64 // lengths of paths and data
	ACLBytes   int64 // memory of the long access control lists, which znodes may not share
}

type atomicStats struct{ znodes, ephemerals, sessions, dataBytes, aclBytes atomic.Int64 }

// New returns a tree at zxid 0 with the special znodes: /, /zookeeper, /zookeeper/quota and /zookeeper/config.
func New(cfg Config) *Tree {
	t := newEmpty(cfg)
	t.frozenZxid = -1 // no reader sees the tree yet, so versions may change in place
	t.insertSpecial()
	t.frozenZxid = 0
	t.storePublished()
	return t
}

// insertSpecial inserts the special znodes that are missing.
func (t *Tree) insertSpecial() {
	for _, p := range []string{rootPath, zkPath, configPath, quotaPath} {
		if t.table.find(p) != nil {
			continue
		}
		v := &version{data: []byte{}, acl: openACL}
		if p == configPath {
			v.acl = t.internACL([]jute.ACL{{Perms: jute.PermRead, ID: jute.ID{Scheme: "world", ID: "anyone"}}})
			v.aversion = -1 // as in Apache ZooKeeper
		}
		t.insert(t.newEntry(p), v)
	}
}

// newEmpty returns a tree without znodes, but with the hidden roots.
func newEmpty(cfg Config) *Tree {
	t := &Tree{schemes: cfg.Schemes, acls: map[string]*ACL{}}
	if t.schemes == nil {
		t.schemes = DefaultSchemes()
	}
	t.table.seed = maphash.MakeSeed()
	t.sessions = t.newHiddenRoot(sessionsRoot)
	t.props = t.newHiddenRoot(propertiesRoot)
	t.reap = t.newHiddenRoot(reapRoot)
	return t
}

// newHiddenRoot adds an entry that only holds a set of other entries, under a path that no client can name.
func (t *Tree) newHiddenRoot(path string) *entry {
	e := t.newEntry(path)
	e.head.Store(&version{kind: kindRoot})
	t.table.insert(e)
	return e
}

func (t *Tree) newEntry(path string) *entry { return &entry{path: path, pathSum: hashBytes(path)} }

// insert adds a new entry to the tree and to the sets that it belongs to. v is its first version, complete except for
// the checksums. The parent must exist, unless e is the root.
func (t *Tree) insert(e *entry, v *version) {
	v.zxid = t.zxid
	v.dataSum = hashData(v.data)
	t.linkCreated(e, v)
	t.updateDigest(e, v)

	switch v.kind {
	case kindSession:
		e.parent = t.sessions
		t.stats.Sessions++
	case kindProperty:
		e.parent = t.props
	default:
		t.stats.Znodes++
		t.stats.DataBytes += int64(len(e.path) + len(v.data))
		t.stats.ACLBytes += v.acl.heapBytes()
		t.indexQuota(e.path, znodeInserted)
		switch e.path {
		case rootPath:
			t.root = e
			return
		case configPath:
			t.config = e
		}
		if e.parent == nil || e.parent.live() == nil { // a reused entry may point to a parent that was deleted since
			e.parent = t.table.find(parentPath(e.path))
		}
	}

	t.writable(e.parent).writableChildren().insert(e)
	if set := t.hiddenSetOf(v); set != nil {
		t.writable(set).writableChildren().insert(e)
	}
	if v.kind == kindEphemeral {
		t.stats.Ephemerals++
	}
}

// linkCreated makes v the newest version of e, which is either a new entry or that of a deleted znode.
func (t *Tree) linkCreated(e *entry, v *version) {
	switch old := e.head.Load(); {
	case old != nil && old.zxid > t.frozenZxid: // a tombstone that no reader has seen
		v.prev.Store(old.prev.Load())
		e.head.Store(v)
	case old != nil:
		t.pushVersion(e, v)
	default:
		e.head.Store(v)
		t.table.insert(e)
		if t.inMulti {
			t.changedByMulti = append(t.changedByMulti, e)
		}
	}
}

// remove turns the newest version of e into a tombstone, and takes e out of the sets that it belongs to.
func (t *Tree) remove(e *entry) {
	v := t.writable(e)
	t.digest -= v.sum
	switch v.kind {
	case kindSession:
		t.stats.Sessions--
	case kindPersistent, kindEphemeral, kindContainer, kindTTL:
		t.stats.Znodes--
		t.stats.DataBytes -= int64(len(e.path) + len(v.data))
		t.stats.ACLBytes -= v.acl.heapBytes()
		t.indexQuota(e.path, znodeRemoved)
	}

	t.writable(e.parent).writableChildren().remove(e)
	if set := t.hiddenSetOf(v); set != nil {
		t.writable(set).writableChildren().remove(e)
	}
	if v.kind == kindEphemeral {
		t.stats.Ephemerals--
	}
	v.znode = znode{deleted: true}
	t.scheduleSweep(e)
}

// hiddenSetOf returns the hidden entry that lists a znode like v in addition to its parent, or nil.
func (t *Tree) hiddenSetOf(v *version) *entry {
	switch v.kind {
	case kindEphemeral:
		var b [9]byte
		return t.table.find(string(sessionPath(&b, v.owner)))
	case kindContainer, kindTTL:
		return t.reap
	}
	return nil
}

// lookup returns the entry and newest version of a znode, or nils. Only the writer may call it.
func (t *Tree) lookup(path string) (*entry, *version) {
	if path == "" {
		return t.root, t.root.live()
	}
	if path[0] != '/' { // keeps the hidden entries out of reach
		return nil, nil
	}
	e := t.table.find(path)
	return e, e.live()
}

// session returns the entry of a session that exists, or nil.
func (t *Tree) session(id int64) *entry {
	var b [9]byte
	if e := t.table.find(string(sessionPath(&b, id))); e.live() != nil {
		return e
	}
	return nil
}

// Applied returns the zxid of the last transaction applied. Only the writer may call it.
func (t *Tree) Applied() int64 { return t.applied }

// Digest returns the digest of the state at Applied. Only the writer may call it.
func (t *Tree) Digest() uint64 { return t.digest }

// Published returns the zxid at which reads happen. It is safe for concurrent use.
func (t *Tree) Published() int64 { return t.published.Load() }

// Publish lets readers see everything applied, at the cost of a few stores. zxid must equal Applied, as a check that
// the caller and the tree agree. Only the writer may call Publish.
func (t *Tree) Publish(zxid int64) {
	if zxid != t.applied {
		invariant.Check(false, "publishing zxid %#x where %#x is the last applied", zxid, t.applied)
	}
	t.frozenZxid = zxid
	t.storePublished()
}

func (t *Tree) storePublished() {
	t.publishedStats.znodes.Store(t.stats.Znodes)
	t.publishedStats.ephemerals.Store(t.stats.Ephemerals)
	t.publishedStats.sessions.Store(t.stats.Sessions)
	t.publishedStats.dataBytes.Store(t.stats.DataBytes)
	t.publishedStats.aclBytes.Store(t.stats.ACLBytes)
	t.published.Store(t.applied)
}

// Stats returns the counts at the last publication. It is safe for concurrent use.
func (t *Tree) Stats() Stats {
	s := &t.publishedStats
	return Stats{
		Znodes: s.znodes.Load(), Ephemerals: s.ephemerals.Load(), Sessions: s.sessions.Load(),
		DataBytes: s.dataBytes.Load(), ACLBytes: s.aclBytes.Load(),
	}
}
