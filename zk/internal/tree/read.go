package tree

import (
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Each path has an entry with a list of versions. The published zxid is the newest one that readers may see.
//
// Reads take no lock. A read loads the published zxid, and picks each entry's version at that zxid. If the entry has a
// newer version, the writer may meanwhile have freed the wanted one, so entry.at reports the result as not sure. The
// read then checks that the published zxid has not moved, and otherwise starts over.
//
// Sessions and properties are hidden entries of the tree. The children of a session's entry are its ephemerals.

// Node is a znode as it was at some zxid. It never changes. The zero value is a znode that does not exist, of which
// only Exists may be asked.
type Node struct {
	e *entry
	v *version
}

// Exists reports whether the znode exists.
func (n Node) Exists() bool { return n.v != nil }

// Data returns the data, nil for null. The caller must not change it.
func (n Node) Data() []byte { return n.v.data }

// ACL returns the access control list.
func (n Node) ACL() *ACL { return n.v.acl }

// Stat returns what a client sees of the znode.
func (n Node) Stat() jute.Stat { return n.v.stat() }

// StoredOwner returns the ephemeral owner as Apache ZooKeeper stores it, which also tells the znode's kind.
func (n Node) StoredOwner() int64 {
	switch n.v.kind {
	case kindContainer:
		return -1 << 63 // Java's Long.MIN_VALUE
	case kindTTL:
		return -1<<56 | n.v.ttl() // 0xff in the top byte, and the time to live below
	}
	return n.v.owner
}

// NumChildren returns the number of children.
func (n Node) NumChildren() int { return n.v.children.len() }

// Mzxid returns the zxid of the last setData.
func (n Node) Mzxid() int64 { return n.v.mzxid }

// Pzxid returns the zxid of the last create or delete of a child.
func (n Node) Pzxid() int64 { return n.v.pzxid }

// AppendChildren appends the names of the children, in byte order.
func (n Node) AppendChildren(dst []string) []string {
	n.v.children.each(func(e *entry) bool {
		dst = append(dst, baseName(e.path))
		return true
	})
	return dst
}

// AppendChildrenRecord appends the names of the children as a vector of strings on the wire (jute.StringsResponse).
func (n Node) AppendChildrenRecord(dst []byte) []byte {
	const lengthBytes = 4
	nameAt := len(strings.TrimSuffix(n.e.path, "/")) + 1 // only the root's path ends in a slash
	size := lengthBytes
	n.v.children.each(func(e *entry) bool {
		size += lengthBytes + len(e.path) - nameAt
		return true
	})

	dst = jute.AppendInt32(slices.Grow(dst, size), int32(n.v.children.len()))
	n.v.children.each(func(e *entry) bool {
		dst = jute.AppendString(dst, e.path[nameAt:])
		return true
	})
	return dst
}

// stat returns what a client sees: the cversion counts creates and deletes, containers and TTL znodes have no owner.
func (v *version) stat() jute.Stat {
	n := int32(v.children.len())
	// Of the children ever created, all but n were deleted. So creates plus deletes is childrenCreated*2 - n.
	s := jute.Stat{
		Czxid: v.czxid, Mzxid: v.mzxid, Ctime: v.ctime, Mtime: v.mtime, Version: v.version, Cversion: v.childrenCreated*2 - n,
		Aversion: v.aversion, DataLength: int32(len(v.data)), NumChildren: n, Pzxid: v.pzxid,
	}
	if v.kind == kindEphemeral {
		s.EphemeralOwner = v.owner
	}
	return s
}

// readPublished returns the version of the entry with a path that readers see, and the zxid at which they see it.
func (t *Tree) readPublished(path string) (*entry, *version, int64) {
	for {
		z := t.published.Load()
		e := t.table.find(path)
		var v *version
		sure := false
		if e != nil {
			v, sure = e.at(z)
		}
		if !sure && t.published.Load() != z {
			continue // what was there at z may have been freed
		}
		if v != nil && v.deleted {
			v = nil
		}
		return e, v, z
	}
}

// Lookup reads a znode at the published zxid, which it returns. The path "" is the root's, other invalid paths have no
// znode. It does not allocate.
func (t *Tree) Lookup(path string) (Node, int64) {
	if path == "" {
		path = rootPath
	}
	if path[0] != '/' { // keeps clients from the hidden entries
		return Node{}, t.published.Load()
	}
	e, v, z := t.readPublished(path)
	if v == nil {
		return Node{}, z
	}
	return Node{e, v}, z
}

// CountDescendants counts the znodes below a znode at the published zxid. As in ZooKeeper, the znode itself is
// excluded, except that the path "" includes the root. ok is false if the znode does not exist.
func (t *Tree) CountDescendants(path string) (n int, zxid int64, ok bool) {
	if path != "" && path[0] != '/' {
		return 0, t.published.Load(), false
	}
	start := path
	if path == "" {
		start = rootPath
	}

	for {
		e, v, z := t.readPublished(start)
		if v == nil {
			return 0, z, false
		}
		n, sure := countBelow(e, z)
		if !sure && t.published.Load() != z {
			continue
		}
		if path == "" {
			n++ // the root
		}
		return n, z, true
	}
}

// countBelow counts e's descendants at z. If sure is false, the count is valid only if z is still the published zxid
// afterwards.
func countBelow(e *entry, z int64) (n int, sure bool) {
	sure = true
	for stack := []*entry{e}; len(stack) > 0; {
		e := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		v, entrySure := e.at(z)
		sure = sure && entrySure
		if v == nil {
			return 0, false
		}
		n += v.children.len()
		v.children.each(func(c *entry) bool {
			cv, entrySure := c.at(z)
			sure = sure && entrySure
			if cv != nil && cv.children.len() > 0 {
				stack = append(stack, c)
			}
			return cv != nil
		})
	}
	return n, sure
}

// Ephemerals returns the paths of a session's ephemerals that begin with prefix, in order, at the published zxid.
func (t *Tree) Ephemerals(session int64, prefix string) ([]string, int64) {
	var b [9]byte
	_, v, z := t.readPublished(string(sessionPath(&b, session)))
	if v == nil {
		return nil, z
	}
	var paths []string
	v.children.each(func(e *entry) bool {
		if strings.HasPrefix(e.path, prefix) {
			paths = append(paths, e.path)
		}
		return true
	})
	return paths, z
}

// Session is a client's session.
type Session struct {
	ID         int64
	Timeout    int32 // ms
	Ephemerals int
	Owner      uint8 // the server that its client was connected to last; 0: unknown
}

// Session returns a session at the published zxid; ok is false if there is none.
func (t *Tree) Session(id int64) (s Session, ok bool) {
	var b [9]byte
	if _, v, _ := t.readPublished(string(sessionPath(&b, id))); v != nil {
		return Session{ID: id, Timeout: int32(v.sessionTimeout()), Ephemerals: v.children.len(), Owner: v.sessionServer()}, true
	}
	return Session{}, false
}

// Sessions appends the sessions at the published zxid, in the order of their ids taken as unsigned numbers.
func (t *Tree) Sessions(dst []Session) []Session {
	n := len(dst)
	t.eachInSet(sessionsRoot, func() { dst = dst[:n] }, func(e *entry, v *version) {
		dst = append(dst, Session{ID: sessionID(e.path), Timeout: int32(v.sessionTimeout()), Ephemerals: v.children.len(), Owner: v.sessionServer()})
	})
	return dst
}

// eachInSet calls f for the members of a hidden set at the published zxid; it calls reset whenever it has to start
// over.
func (t *Tree) eachInSet(set string, reset func(), f func(*entry, *version)) {
	for {
		reset()
		_, v, z := t.readPublished(set)
		sure := true
		v.children.each(func(e *entry) bool {
			m, entrySure := e.at(z)
			sure = sure && entrySure
			if m != nil {
				f(e, m)
			}
			return m != nil
		})
		if sure || t.published.Load() == z {
			return
		}
	}
}

// Property returns the value of a property at the published zxid, nil if it has none. The caller must not change it.
func (t *Tree) Property(name string) []byte {
	if _, v, _ := t.readPublished(propertiesRoot + name); v != nil {
		return v.data
	}
	return nil
}
