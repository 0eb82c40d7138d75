package packfs

import (
	"io/fs"
	"path"
	"slices"
	"syscall"
)

// A packed directory lives in memory as a tree, which is the result of the changes in the journal. A change is one file
// operation. For a rename its data is the new name, and for a truncate its offset is the new size. beginDir starts the
// packed directory empty, and dropDir takes it out of the journal.

// nodeBytes is the estimated overhead of a node, in memory and in the journal.
const nodeBytes = 64

// node is a file or subdirectory.
type node struct {
	name  string // the path within the packed directory; empty once it is removed
	isDir bool
	size  int64
	data  []byte // implicit zeros follow up to size, so a log's preallocation takes no space
}

// tree is the content of a packed directory. A subdirectory comes before the nodes in it.
type tree []*node

func (t tree) find(name string) *node {
	for _, n := range t {
		if n.name == name {
			return n
		}
	}
	return nil
}

func (t tree) isDir(name string) bool {
	n := t.find(name)
	return name == "." || (n != nil && n.isDir)
}

// list returns the names in a directory, sorted.
func (t tree) list(dir string) (names []string) {
	for _, n := range t {
		if path.Dir(n.name) == dir {
			names = append(names, path.Base(n.name))
		}
	}
	slices.Sort(names)
	return names
}

func (t tree) bytes() int64 {
	total := nodeBytes
	for _, n := range t {
		total += nodeBytes + len(n.data)
	}
	return int64(total)
}

// check returns why a change cannot be applied.
func (t tree) check(c change) error {
	if c.kind == beginDir || c.kind == dropDir {
		return nil
	}
	if !t.isDir(path.Dir(c.name)) {
		return fs.ErrNotExist
	}

	n := t.find(c.name)
	creates := c.kind == mkdir || c.kind == create
	switch {
	case creates && (n != nil || c.name == "."):
		return fs.ErrExist
	case creates:
		return nil
	case n == nil:
		return fs.ErrNotExist
	case c.kind == remove && len(t.list(c.name)) > 0:
		return syscall.ENOTEMPTY
	case c.kind == remove:
		return nil
	}
	return t.checkFileChange(n, c)
}

// checkFileChange is check for a write, a truncate or a rename of the node n.
func (t tree) checkFileChange(n *node, c change) error {
	replacesDir := c.kind == rename && t.isDir(string(c.data))
	leavesDir := c.kind == rename && path.Dir(string(c.data)) != path.Dir(c.name)
	switch {
	case n.isDir || replacesDir:
		return syscall.EISDIR
	case c.offset < 0 || leavesDir:
		return fs.ErrInvalid
	case c.offset > fileBytesMax-int64(len(c.data)):
		return syscall.EFBIG
	}
	return nil
}

// apply makes a change that has passed check.
func (t *tree) apply(c change) {
	n := t.find(c.name)
	switch c.kind {
	case beginDir, dropDir:
		*t = nil
	case mkdir, create:
		*t = append(*t, &node{name: c.name, isDir: c.kind == mkdir})
	case write, truncate:
		n.apply(c)
	case rename:
		if old := t.find(string(c.data)); old != nil && old != n {
			t.unlink(old)
		}
		n.name = string(c.data)
	case remove:
		t.unlink(n)
	}
}

func (t *tree) unlink(n *node) {
	n.name = ""
	*t = slices.DeleteFunc(*t, func(other *node) bool { return other == n })
}

func (n *node) apply(c change) {
	if c.kind == truncate {
		n.size = c.offset
		n.data = n.data[:min(int(c.offset), len(n.data))]
		return
	}
	if short := int(c.offset) + len(c.data) - len(n.data); short > 0 {
		n.data = append(n.data, make([]byte, short)...)
	}
	copy(n.data[c.offset:], c.data)
	n.size = max(n.size, int64(len(n.data)))
}

// snapshot returns the changes that build the tree from nothing.
func (t tree) snapshot() []change {
	changes := []change{{kind: beginDir}}
	for _, n := range t {
		if n.isDir {
			changes = append(changes, change{kind: mkdir, name: n.name})
			continue
		}
		changes = append(changes, change{kind: create, name: n.name}, change{kind: write, name: n.name, data: n.data})
		if n.size > int64(len(n.data)) {
			changes = append(changes, change{kind: truncate, name: n.name, offset: n.size})
		}
	}
	return changes
}
