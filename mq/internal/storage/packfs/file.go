package packfs

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// file is a handle that was opened while its directory was packed. It reads a node in memory, and writes through the
// journal. Once Dir.Unpack has moved the directory to the disk, it passes every call on to the file there.
type file struct {
	dir    *Dir
	node   *node
	access int                      // O_RDONLY or O_RDWR
	onDisk atomic.Pointer[vfs.File] // set by Unpack, with Dir.ioMu and FS.mu
}

// openFile opens a file of a packed directory. The caller holds ioMu.
func (d *Dir) openFile(name string, flag int) (vfs.File, error) {
	var err error
	switch n := d.tree.find(name); {
	case flag&os.O_CREATE != 0 && (n == nil || flag&os.O_EXCL != 0):
		err = d.change(change{kind: create, name: name})
	case flag&os.O_TRUNC != 0:
		err = d.change(change{kind: truncate, name: name})
	default:
		err = d.tree.check(change{kind: write, name: name}) // changes nothing, and fails unless the file exists
	}
	if err != nil {
		return nil, err
	}

	h := &file{dir: d, node: d.tree.find(name), access: flag & os.O_RDWR}
	d.fs.mu.Lock()
	defer d.fs.mu.Unlock()
	d.openFiles = append(d.openFiles, h)
	return h, nil
}

// unpacked returns the file on the disk, nil if there is none.
func (h *file) unpacked() vfs.File {
	if f := h.onDisk.Load(); f != nil {
		return *f
	}
	return nil
}

// readIfPacked calls packed under the lock that guards the file's node, and returns nil. If the file has been unpacked,
// it returns the file on the disk instead.
func (h *file) readIfPacked(packed func()) vfs.File {
	if f := h.unpacked(); f != nil {
		return f
	}
	h.dir.fs.mu.Lock()
	defer h.dir.fs.mu.Unlock()
	f := h.unpacked()
	if f == nil {
		packed()
	}
	return f
}

// change applies a change to a packed file, and returns nil. If the file has been unpacked, it returns the file on the
// disk instead, and the caller makes the change there.
func (h *file) change(c change) (vfs.File, error) {
	if f := h.unpacked(); f != nil {
		return f, nil
	}

	d, n := h.dir, h.node
	d.ioMu.lock()
	defer d.unlockAndTrim()
	if f := h.unpacked(); f != nil {
		return f, nil
	}

	if h.access == os.O_RDONLY {
		return nil, pathError("write", d.path(n.name), fs.ErrPermission)
	}
	return nil, d.changeFile(n, c)
}

// changeFile writes to a packed file, or truncates it. The caller holds ioMu.
func (d *Dir) changeFile(n *node, c change) error {
	// Zeros behind a file's data, as a log preallocates them, only raise the file's size.
	if c.kind == write && c.offset >= int64(len(n.data)) && bytes.Count(c.data, []byte{0}) == len(c.data) {
		c = change{kind: truncate, offset: max(n.size, c.offset+int64(len(c.data)))}
	}
	if removed := n.name == ""; removed {
		d.changeInMemory(n, c)
		return nil
	}

	c.name = n.name
	err := d.change(c)
	cutsZeros := c.kind == truncate && c.offset >= int64(len(n.data)) && c.offset <= n.size
	if vfs.Exhausted(err) && cutsZeros {
		// A log cuts off its preallocated zeros when it undoes an append, which must work on a full disk. That change
		// is then made in memory only, and a crash may bring the zeros back.
		d.changeInMemory(n, c)
		return nil
	}
	return err
}

func (d *Dir) changeInMemory(n *node, c change) {
	d.fs.mu.Lock()
	defer d.fs.mu.Unlock()
	n.apply(c)
}

// ReadAt implements vfs.File.
func (h *file) ReadAt(p []byte, off int64) (n int, err error) {
	f := h.readIfPacked(func() {
		data := h.node.data
		n = int(max(0, min(int64(len(p)), h.node.size-off)))
		copied := copy(p, data[min(off, int64(len(data))):])
		clear(p[copied:n]) // a node does not store its trailing zeros
	})
	switch {
	case f != nil:
		return f.ReadAt(p, off)
	case n < len(p):
		return n, io.EOF
	}
	return n, nil
}

// Size implements vfs.File.
func (h *file) Size() (size int64, err error) {
	if f := h.readIfPacked(func() { size = h.node.size }); f != nil {
		return f.Size()
	}
	return size, nil
}

// WriteAt implements vfs.File.
func (h *file) WriteAt(p []byte, off int64) (int, error) {
	switch f, err := h.change(change{kind: write, offset: off, data: p}); {
	case f != nil:
		return f.WriteAt(p, off)
	case err != nil:
		return 0, err
	}
	return len(p), nil
}

// Truncate implements vfs.File.
func (h *file) Truncate(size int64) error {
	f, err := h.change(change{kind: truncate, offset: size})
	if f != nil {
		return f.Truncate(size)
	}
	return err
}

// Sync implements vfs.File.
func (h *file) Sync() error {
	if f := h.unpacked(); f != nil {
		return f.Sync()
	}
	return h.dir.sync()
}

// ChangesInOrder tells vfs.ReplaceFile that the writes so far become durable no later than the next rename. A crash
// keeps a prefix of the journal, and Unpack syncs every file that it copies.
func (h *file) ChangesInOrder() bool { return h.unpacked() == nil }

// SyncLater implements descriptors.LateSyncer.
func (h *file) SyncLater() func() error {
	if h.unpacked() != nil {
		return nil
	}
	return h.dir.sync
}

// Close implements vfs.File.
func (h *file) Close() error {
	d := h.dir
	unregister := func() { d.openFiles = slices.DeleteFunc(d.openFiles, func(other *file) bool { return other == h }) }
	if f := h.readIfPacked(unregister); f != nil {
		return f.Close()
	}
	return nil
}

// DropCache implements vfs.CacheDropper. A packed file was read from the journal, whose cache was dropped for that.
func (h *file) DropCache() error {
	switch f := h.unpacked().(type) {
	case nil:
		return nil
	case vfs.CacheDropper:
		return f.DropCache()
	}
	return errors.ErrUnsupported
}

// Reserve implements vfs.Reserver.
func (h *file) Reserve(n int64) error {
	if f, ok := h.unpacked().(vfs.Reserver); ok {
		return f.Reserve(n)
	}
	return errors.ErrUnsupported
}
