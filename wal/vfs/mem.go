package vfs

import (
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

// Mem is an in-memory file system that tracks which changes would survive a power loss. It starts with an empty root
// directory, against which it resolves relative names. It is safe for concurrent use. Create one with NewMem.
type Mem struct {
	nameSync NameSync // constant
	// mu is held shared by operations on file contents, and exclusively by directory operations and crashes, which thus
	// see a consistent state. Each inode's own mutex guards its content.
	mu        sync.RWMutex
	root      *dirNode
	locks     map[string]int // number of shared holders; -1: held exclusively
	changeSeq atomic.Uint64  // of the last change
	// crashes counts the crashes that led to this file system.
	crashes int

	hung     atomic.Pointer[chan struct{}] // closed by Resume; nil: the disk does not hang
	used     atomic.Int64                  // the sum of the sizes of the files that have a name
	capacity int64                         // the limit of used, if limited; both are guarded by mu
	limited  bool
}

// NameSync selects the operations that make a Mem's directory changes durable: creations, renames and removals.
type NameSync int

const (
	// NamesByDir makes directory changes durable by SyncDir only. Until then a crash may lose any of them,
	// independently of the others. Linux, macOS and the other Unix systems promise no more.
	NamesByDir NameSync = iota
	// NamesByRename makes them durable by Rename, which is written through, and by File.Sync, for the last change of
	// the file's own name. Changes are journalled in order, so all earlier ones become durable too. SyncDir does
	// nothing. This models NTFS on Windows.
	NamesByRename
	// NamesByFile makes them durable by File.Sync only, which works as under NamesByRename. SyncDir fails with
	// syscall.EINVAL. This models folders that a host shares with its virtual machines and containers.
	NamesByFile
)

// dirNode is a directory: its visible entries, and the changes to them that are not durable.
type dirNode struct {
	entries     map[string]any // *dirNode or *inode
	unsyncedOps []dirOp        // not durable, in order
}

// dirOp records that an entry was created (node is not nil) or removed, and the previous node.
type dirOp struct {
	seq        uint64
	name       string
	node, prev any
	unit       int // index of this change among the outcomes of a simulated crash
}

var _ FS = (*Mem)(nil)

// NewMem returns an empty file system; names are durable after SyncDir.
func NewMem() *Mem { return NewMemNames(NamesByDir) }

// NewMemNames returns an empty file system whose directory changes become durable as names says.
func NewMemNames(names NameSync) *Mem {
	return &Mem{nameSync: names, root: newDir(), locks: map[string]int{}}
}

func newDir() *dirNode { return &dirNode{entries: map[string]any{}} }

// setLocked points a name of d to node, or removes the name if node is nil. It records the change as unsynced.
func (m *Mem) setLocked(d *dirNode, name string, node any) {
	op := dirOp{seq: m.changeSeq.Add(1), name: name, node: node, prev: d.entries[name]}
	d.unsyncedOps = append(d.unsyncedOps, op)
	for _, n := range []any{op.node, op.prev} {
		if ino, ok := n.(*inode); ok {
			ino.lastNameChange = op.seq
		}
	}
	m.addLinks(op.node, 1)
	m.addLinks(op.prev, -1)
	if node == nil {
		delete(d.entries, name)
	} else {
		d.entries[name] = node
	}
}

// makeDurable makes the directory changes up to seq durable, in d and below it.
func (d *dirNode) makeDurable(seq uint64) {
	d.eachNode(func(node any) {
		if sub, ok := node.(*dirNode); ok {
			sub.makeDurable(seq)
		}
	})
	d.unsyncedOps = slices.DeleteFunc(d.unsyncedOps, func(op dirOp) bool { return op.seq <= seq })
}

// fromRoot returns the elements of a path, joined by slashes. The root is "".
func fromRoot(name string) string {
	name = filepath.ToSlash(filepath.Clean(name))
	name = strings.TrimPrefix(name, filepath.ToSlash(filepath.VolumeName(name)))
	name = strings.Trim(name, "/")
	if name == "." {
		return ""
	}
	return name
}

// dirLocked finds a directory, by a path in the form of fromRoot.
func (m *Mem) dirLocked(rest string) (*dirNode, error) {
	d := m.root
	for rest != "" {
		var p string
		p, rest, _ = strings.Cut(rest, "/")
		switch n := d.entries[p].(type) {
		case *dirNode:
			d = n
		case nil:
			return nil, fs.ErrNotExist
		default:
			return nil, fs.ErrInvalid
		}
	}
	return d, nil
}

// parentLocked finds the directory that holds a name, and the name's last part.
func (m *Mem) parentLocked(name string) (*dirNode, string, error) {
	dir, base := path.Split(fromRoot(name))
	if base == "" {
		return nil, "", fs.ErrInvalid
	}
	d, err := m.dirLocked(dir)
	return d, base, err
}

// OpenFile implements FS. Permissions are not kept.
func (m *Mem) OpenFile(name string, flag int, _ fs.FileMode) (File, error) {
	// flagLocate opens nothing: it asks which file system is behind any wrappers. The result travels as an error,
	// because a wrapper would hide a File inside its own.
	if flag&flagLocate != 0 {
		return nil, &located{lock: m.lock, space: m.space, name: name, model: m.nameSync}
	}
	if flag&createFlags != 0 {
		m.waitWhileHung()
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	d, base, err := m.parentLocked(name)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}

	var ino *inode
	switch n := d.entries[base].(type) {
	case *inode:
		ino = n
		if flag&os.O_CREATE != 0 && flag&os.O_EXCL != 0 {
			return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrExist}
		}
		if flag&os.O_TRUNC != 0 {
			size := ino.size
			ino.mu.Lock()
			ino.truncate(0, m.changeSeq.Add(1))
			ino.mu.Unlock()
			m.correctUsed(ino, size)
		}
	case nil:
		if flag&os.O_CREATE == 0 {
			return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
		}
		ino = &inode{}
		m.setLocked(d, base, ino)
	default:
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrInvalid}
	}
	return &memFile{m: m, ino: ino, name: name, readOnly: flag&(os.O_RDWR|os.O_WRONLY) == 0}, nil
}

// Rename implements FS. Unless it is written through, a crash may keep only one half of it: the creation of the new
// name, or the removal of the old one.
func (m *Mem) Rename(oldName, newName string) error {
	return m.rename(oldName, newName, m.nameSync == NamesByRename)
}

func (m *Mem) rename(oldName, newName string, writeThrough bool) error {
	m.waitWhileHung()
	m.mu.Lock()
	defer m.mu.Unlock()
	fail := func(err error) error {
		return &os.LinkError{Op: "rename", Old: oldName, New: newName, Err: err}
	}

	from, oldBase, err := m.parentLocked(oldName)
	if err != nil {
		return fail(err)
	}
	to, newBase, err := m.parentLocked(newName)
	if err != nil {
		return fail(err)
	}

	node := from.entries[oldBase]
	if node == nil {
		return fail(fs.ErrNotExist)
	}
	_, nodeIsDir := node.(*dirNode)
	if target := to.entries[newBase]; target != nil {
		if _, targetIsDir := target.(*dirNode); targetIsDir || nodeIsDir {
			return fail(fs.ErrExist)
		}
	}
	if node == to.entries[newBase] {
		return nil
	}

	m.setLocked(to, newBase, node)
	m.setLocked(from, oldBase, nil)
	if writeThrough {
		m.root.makeDurable(m.changeSeq.Load())
	}
	return nil
}

// Remove implements FS.
func (m *Mem) Remove(name string) error {
	m.waitWhileHung()
	m.mu.Lock()
	defer m.mu.Unlock()
	d, base, err := m.parentLocked(name)
	if err != nil {
		return &fs.PathError{Op: "remove", Path: name, Err: err}
	}

	switch n := d.entries[base].(type) {
	case nil:
		return &fs.PathError{Op: "remove", Path: name, Err: fs.ErrNotExist}
	case *dirNode:
		if len(n.entries) > 0 {
			return &fs.PathError{Op: "remove", Path: name, Err: fs.ErrExist}
		}
	}
	m.setLocked(d, base, nil)
	return nil
}

// ReadDir implements FS.
func (m *Mem) ReadDir(name string) ([]string, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	d, err := m.dirLocked(fromRoot(name))
	if err != nil {
		return nil, &fs.PathError{Op: "readdir", Path: name, Err: err}
	}
	return slices.Sorted(maps.Keys(d.entries)), nil
}

// MkdirAll implements FS. Permissions are not kept.
func (m *Mem) MkdirAll(name string, _ fs.FileMode) error {
	m.waitWhileHung()
	m.mu.Lock()
	defer m.mu.Unlock()
	d := m.root
	for rest := fromRoot(name); rest != ""; {
		var p string
		p, rest, _ = strings.Cut(rest, "/")
		switch n := d.entries[p].(type) {
		case *dirNode:
			d = n
		case nil:
			sub := newDir()
			m.setLocked(d, p, sub)
			d = sub
		default:
			return &fs.PathError{Op: "mkdir", Path: name, Err: fs.ErrExist}
		}
	}
	return nil
}

// SyncDir implements FS.
func (m *Mem) SyncDir(name string) error {
	m.waitWhileHung()
	m.mu.Lock()
	defer m.mu.Unlock()
	d, err := m.dirLocked(fromRoot(name))
	if err != nil {
		return &fs.PathError{Op: "sync", Path: name, Err: err}
	}
	switch m.nameSync {
	case NamesByDir:
		d.unsyncedOps = nil
	case NamesByFile:
		return &fs.PathError{Op: "sync", Path: name, Err: syscall.EINVAL}
	}
	return nil
}

type memLock struct {
	m      *Mem
	name   string
	shared bool
	once   sync.Once
}

func (m *Mem) lock(name string, shared bool) (io.Closer, error) {
	flag := os.O_RDWR | os.O_CREATE
	if shared {
		flag = os.O_RDONLY
	}
	f, err := m.OpenFile(name, flag, 0o600)
	if err != nil {
		return nil, err
	}

	_ = f.Close() // never fails here
	key := fromRoot(name)
	m.mu.Lock()
	defer m.mu.Unlock()
	switch n := m.locks[key]; {
	case n < 0 || (n > 0 && !shared):
		return nil, lockedError(name, "")
	case shared:
		m.locks[key]++
	default:
		m.locks[key] = -1
	}
	return &memLock{m: m, name: key, shared: shared}, nil
}

func (l *memLock) Close() error {
	l.once.Do(func() {
		l.m.mu.Lock()
		defer l.m.mu.Unlock()
		l.m.locks[l.name]--
		if !l.shared || l.m.locks[l.name] == 0 {
			delete(l.m.locks, l.name)
		}
	})
	return nil
}

// MemUse is the memory, in bytes, that a Mem uses for file contents. It excludes contents that only an open File still
// refers to.
type MemUse struct {
	// Files is the memory of the files that can be opened.
	Files int64
	// Undo is the memory of what a power loss might bring back: removed files, and truncated or overwritten bytes.
	// File.Sync and SyncDir release it.
	Undo int64
}

// Use returns how much memory the file system takes now.
func (m *Mem) Use() MemUse {
	m.mu.RLock()
	defer m.mu.RUnlock()

	visible := map[any]bool{}
	var show func(d *dirNode)
	show = func(d *dirNode) {
		for _, node := range d.entries {
			visible[node] = true
			if sub, ok := node.(*dirNode); ok {
				show(sub)
			}
		}
	}
	show(m.root)

	var use MemUse
	seen := map[any]bool{}
	var count func(node any)
	count = func(node any) {
		if node == nil || seen[node] {
			return
		}
		seen[node] = true
		switch n := node.(type) {
		case *dirNode:
			n.eachNode(count)
		case *inode:
			content, undo := n.memoryUse()
			use.Undo += undo
			if visible[n] {
				use.Files += content
			} else {
				use.Undo += content
			}
		}
	}
	count(m.root)
	return use
}

// memoryUse returns the memory of the content, and that of the data for undoing its changes.
func (n *inode) memoryUse() (content, undo int64) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	for _, c := range n.chunks {
		content += int64(cap(c))
	}
	for i := range n.unsyncedOps {
		undo += int64(cap(n.unsyncedOps[i].oldBytes))
	}
	return content, undo
}
