package packfs

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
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

var (
	_ vfs.CacheDropper                   = (*file)(nil)
	_ vfs.Reserver                       = (*file)(nil)
	_ descriptors.LateSyncer             = (*file)(nil)
	_ interface{ ChangesInOrder() bool } = (*file)(nil)
)

// openFile opens a file of a packed directory. The caller holds ioMu.
func (d *Dir) openFile(name string, flag int) (vfs.File, error) {
	var err error
	switch n := d.tree.find(name); {
	case flag&os.O_CREATE != 0 && (n == nil || flag&os.O_EXCL != 0):
		err = d.journalAndApply(change{kind: create, name: name}) // fails if the file exists
	case flag&os.O_TRUNC != 0:
		err = d.journalAndApply(change{kind: truncate, name: name})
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

// inMemoryOrDisk returns the file on the disk if it exists. Otherwise it calls inMemory under FS.mu, and returns nil.
func (h *file) inMemoryOrDisk(inMemory func()) (onDisk vfs.File) {
	if f := h.unpacked(); f != nil {
		return f
	}
	h.dir.fs.mu.Lock()
	defer h.dir.fs.mu.Unlock()
	f := h.unpacked()
	if f == nil {
		inMemory()
	}
	return f
}

// changeIfPacked changes a packed file, and returns nil. If the file has been unpacked, it returns the file on the
// disk instead, and the caller makes the change there.
func (h *file) changeIfPacked(c change) (onDisk vfs.File, _ error) {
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
	// A node does not store the zeros between its data and its size, so a log's preallocation only raises the size.
	appendsZeros := c.kind == write && c.offset >= int64(len(n.data)) && bytes.Count(c.data, []byte{0}) == len(c.data)
	if appendsZeros {
		c = change{kind: truncate, offset: max(n.size, c.offset+int64(len(c.data)))}
	}
	if removed := n.name == ""; removed { // the file lives on only for its open handles
		d.changeInMemory(n, c)
		return nil
	}

	c.name = n.name
	err := d.journalAndApply(c)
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
	onDisk := h.inMemoryOrDisk(func() {
		data := h.node.data
		n = int(max(0, min(int64(len(p)), h.node.size-off)))
		copied := copy(p, data[min(off, int64(len(data))):])
		clear(p[copied:n]) // a node does not store its trailing zeros
	})
	switch {
	case onDisk != nil:
		return onDisk.ReadAt(p, off)
	case n < len(p):
		return n, io.EOF
	}
	return n, nil
}

// Size implements vfs.File.
func (h *file) Size() (size int64, err error) {
	if onDisk := h.inMemoryOrDisk(func() { size = h.node.size }); onDisk != nil {
		return onDisk.Size()
	}
	return size, nil
}

// WriteAt implements vfs.File.
func (h *file) WriteAt(p []byte, off int64) (int, error) {
	switch onDisk, err := h.changeIfPacked(change{kind: write, offset: off, data: p}); {
	case onDisk != nil:
		return onDisk.WriteAt(p, off)
	case err != nil:
		return 0, err
	}
	return len(p), nil
}

// Truncate implements vfs.File.
func (h *file) Truncate(size int64) error {
	onDisk, err := h.changeIfPacked(change{kind: truncate, offset: size})
	if onDisk != nil {
		return onDisk.Truncate(size)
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
	if f := h.inMemoryOrDisk(unregister); f != nil {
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
