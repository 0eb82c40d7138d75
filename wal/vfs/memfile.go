package vfs

import (
	"io"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
)

// This file has the files of Mem, the in-memory file system. Beside its current content, each file keeps an undo
// history of the changes since its last Sync, from which a simulated crash derives what the disk may hold.
//
// A successful Sync normally empties the history. A failed Sync may lose its writes instead (loseWrites): reads still
// see them, as in a page cache, but they never become durable. They stay in the history, and so do all later changes,
// even synced ones, until dropCache rebuilds the content without the lost writes.

const (
	chunkBytes = 64 << 10
	// opsMax is the number of unsynced writes that are tracked separately. Beyond it, a write that continues the
	// previous one is merged with it, so that the history of a file that is never synced stays bounded.
	opsMax = 1024
	// opsKept is the capacity of the list of operations that an idle file keeps.
	opsKept = 16
)

// inode is a file's content. All chunks but the last are chunkBytes long;
// beyond their end, up to size, are zeros.
type inode struct {
	lastNameChange uint64 // seq of the last directory change that concerned it; guarded by Mem.mu
	links          int    // how many names it has; guarded by Mem.mu
	mu             sync.RWMutex
	chunks         [][]byte
	size           int64
	unsyncedOps    []fileOp // since the last Sync, in order
	unwritten      unwrittenRange
}

// fileOp is an unsynced write or change of size, with the bytes that it replaced or truncated, for undoing it.
type fileOp struct {
	seq              uint64 // orders the operations of the whole file system
	truncate         bool
	off, n           int64 // the bytes written
	oldBytes         []byte
	oldSize, newSize int64
	lostBySync       bool // a failed Sync dropped the operation, which stays visible but never becomes durable
	synced           bool // the operation is durable, and stays in the history only because lost operations do
	unit             int  // index of this change's first outcome in a simulated crash
}

// grow makes the chunks hold bytes up to end.
func (n *inode) grow(end int64) {
	for int64(len(n.chunks))*chunkBytes < end {
		var chunk []byte
		if k := len(n.chunks); k > 0 {
			n.chunks[k-1] = extend(n.chunks[k-1], chunkBytes)
			chunk = make([]byte, 0, chunkBytes) // a file beyond its first chunk will fill this one too
		}
		n.chunks = append(n.chunks, chunk)
	}
	if k := len(n.chunks); k > 0 {
		if want := end - int64(k-1)*chunkBytes; want > 0 {
			n.chunks[k-1] = extend(n.chunks[k-1], int(want))
		}
	}
}

// extend lengthens a chunk with zeros, doubling its capacity.
func extend(b []byte, size int) []byte {
	if size <= len(b) {
		return b
	}
	if size > cap(b) {
		c := make([]byte, len(b), min(max(2*cap(b), size, 512), chunkBytes))
		copy(c, b)
		b = c
	}
	return b[:size]
}

// copyOut reads [off, off+len(p)), which lies within size.
func (n *inode) copyOut(p []byte, off int64) {
	for len(p) > 0 {
		i, at := int(off/chunkBytes), int(off%chunkBytes)
		space := min(len(p), chunkBytes-at)
		copied := 0
		if i < len(n.chunks) && at < len(n.chunks[i]) {
			copied = copy(p[:space], n.chunks[i][at:])
		}
		clear(p[copied:space])
		p = p[space:]
		off += int64(space)
	}
}

// copyIn writes p at off, growing the content but not size.
func (n *inode) copyIn(p []byte, off int64) {
	n.grow(off + int64(len(p)))
	for len(p) > 0 {
		c := copy(n.chunks[off/chunkBytes][off%chunkBytes:], p)
		p = p[c:]
		off += int64(c)
	}
}

func (n *inode) write(p []byte, off int64, seq uint64) {
	for len(p) > 0 {
		length, inside := n.unwritten.firstPart(off, int64(len(p)))
		n.writePart(p[:length], fileOp{seq: seq, off: off, n: length, lostBySync: inside})
		n.unwritten.dirty = n.unwritten.dirty || inside
		p = p[length:]
		off += length
	}
}

func (n *inode) writePart(p []byte, op fileOp) {
	off := op.off
	op.oldSize = n.size
	op.newSize = max(n.size, off+op.n)
	if off < n.size {
		op.oldBytes = make([]byte, min(n.size-off, op.n))
		n.copyOut(op.oldBytes, off)
	}

	n.copyIn(p, off)
	n.size = op.newSize
	if k := len(n.unsyncedOps); k >= opsMax && !op.lostBySync {
		// If the last write extended the file, it ends at the file's end and this write replaces nothing. Either way
		// the replaced bytes stay contiguous.
		last := &n.unsyncedOps[k-1]
		pendingWrite := !last.truncate && !last.lostBySync && !last.synced
		if pendingWrite && last.off+last.n == off {
			last.n += op.n
			last.oldBytes = append(last.oldBytes, op.oldBytes...)
			last.newSize = op.newSize
			return
		}
	}
	n.unsyncedOps = append(n.unsyncedOps, op)
}

func (n *inode) truncate(size int64, seq uint64) {
	if size == n.size {
		return
	}
	op := fileOp{seq: seq, truncate: true, oldSize: n.size, newSize: size}
	if size < n.size {
		op.oldBytes = make([]byte, n.size-size)
		n.copyOut(op.oldBytes, size)
		n.discardFrom(size)
		n.unwritten.end = min(n.unwritten.end, size)
	}
	n.size = size
	n.unsyncedOps = append(n.unsyncedOps, op)
}

// discardFrom frees the chunks from off on, and zeroes the rest of a chunk that begins before off.
func (n *inode) discardFrom(off int64) {
	if keep := int((off + chunkBytes - 1) / chunkBytes); keep < len(n.chunks) {
		clear(n.chunks[keep:])
		n.chunks = n.chunks[:keep]
	}
	i, at := int(off/chunkBytes), int(off%chunkBytes)
	if i < len(n.chunks) && at < len(n.chunks[i]) {
		clear(n.chunks[i][at:])
	}
}

// sync makes the changes durable by forgetting their history. If some are lost, it keeps the history and marks the
// others as synced.
func (n *inode) sync() {
	n.unwritten.dirty = false
	if slices.ContainsFunc(n.unsyncedOps, func(op fileOp) bool { return op.lostBySync }) {
		for i := range n.unsyncedOps {
			if op := &n.unsyncedOps[i]; !op.lostBySync {
				op.synced = true
			}
		}
		return
	}
	if cap(n.unsyncedOps) > opsKept {
		n.unsyncedOps = nil
		return
	}
	clear(n.unsyncedOps)
	n.unsyncedOps = n.unsyncedOps[:0]
}

// loseWrites marks the unsynced writes as lost: they stay visible but never become durable.
func (n *inode) loseWrites() {
	for i := range n.unsyncedOps {
		if op := &n.unsyncedOps[i]; !op.synced {
			op.lostBySync = true
		}
	}
}

// dropCache makes the lost writes invisible.
func (n *inode) dropCache() {
	if n.unwritten.dirty {
		return
	}
	n.unwritten = unwrittenRange{}

	// base is the content before all operations of the history, and written[i] has the bytes of operation i.
	base, written := n.undoUnsynced()
	ops := n.unsyncedOps
	n.unsyncedOps = nil
	n.chunks = nil
	n.size = int64(len(base))
	n.copyIn(base, 0)
	redo := func(selected func(fileOp) bool) {
		for i, op := range ops {
			if op.lostBySync || !selected(op) {
				continue
			}
			if op.truncate {
				n.truncate(op.newSize, op.seq)
			} else {
				n.write(written[i], op.off, op.seq)
			}
		}
	}

	// Redo the synced changes and forget their history. Then redo the unsynced ones, which a crash may still undo.
	redo(func(op fileOp) bool { return op.synced })
	n.unsyncedOps = nil
	redo(func(op fileOp) bool { return !op.synced })
}

type memFile struct {
	m        *Mem
	ino      *inode
	name     string
	readOnly bool
	closed   atomic.Bool
}

var _ CacheDropper = (*memFile)(nil)

func (f *memFile) checkOpen(op string) error {
	if f.closed.Load() {
		return &fs.PathError{Op: op, Path: f.name, Err: fs.ErrClosed}
	}
	return nil
}

func (f *memFile) checkWritable(op string) error {
	if err := f.checkOpen(op); err != nil {
		return err
	}
	if f.readOnly {
		return &fs.PathError{Op: op, Path: f.name, Err: fs.ErrPermission}
	}
	return nil
}

func (f *memFile) ReadAt(p []byte, off int64) (int, error) {
	if err := f.checkOpen("read"); err != nil {
		return 0, err
	}
	if off < 0 {
		return 0, &fs.PathError{Op: "read", Path: f.name, Err: fs.ErrInvalid}
	}
	f.ino.mu.RLock()
	defer f.ino.mu.RUnlock()
	n := int(max(0, min(int64(len(p)), f.ino.size-off)))
	f.ino.copyOut(p[:n], off)
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *memFile) WriteAt(p []byte, off int64) (int, error) {
	if err := f.checkWritable("write"); err != nil {
		return 0, err
	}
	if off < 0 {
		return 0, &fs.PathError{Op: "write", Path: f.name, Err: fs.ErrInvalid}
	}

	if len(p) == 0 {
		return 0, nil
	}
	f.m.waitWhileHung()
	f.lock()
	defer f.unlock()
	// On a full disk, allocate grants a smaller size, and the write is cut short.
	end := f.m.allocate(f.ino, off+int64(len(p)))
	n := int(max(end-off, 0))
	if n > 0 {
		f.ino.write(p[:n], off, f.m.changeSeq.Add(1))
	} else {
		f.m.correctUsed(f.ino, end) // the granted space ends before off, so give it back
	}

	if n < len(p) {
		return n, &fs.PathError{Op: "write", Path: f.name, Err: syscall.ENOSPC}
	}
	return n, nil
}

// lock takes the content's lock for a change.
func (f *memFile) lock() {
	f.m.mu.RLock()
	f.ino.mu.Lock()
}

func (f *memFile) unlock() {
	f.ino.mu.Unlock()
	f.m.mu.RUnlock()
}

func (f *memFile) Sync() error {
	if err := f.checkOpen("sync"); err != nil {
		return err
	}
	f.m.waitWhileHung()
	// In the other modes, syncing a file also makes its name durable.
	if f.m.nameSync != NamesByDir {
		f.m.mu.Lock()
		f.m.root.makeDurable(f.ino.lastNameChange)
		f.m.mu.Unlock()
	}
	f.lock()
	defer f.unlock()
	f.ino.sync()
	return nil
}

func (f *memFile) Truncate(size int64) error {
	if err := f.checkWritable("truncate"); err != nil {
		return err
	}
	if size < 0 {
		return &fs.PathError{Op: "truncate", Path: f.name, Err: fs.ErrInvalid}
	}

	f.m.waitWhileHung()
	f.lock()
	defer f.unlock()
	granted := f.m.allocate(f.ino, size)
	// The disk's used space now counts the file at this size. If the file ends up smaller, correctUsed frees the rest.
	counted := max(granted, f.ino.size)
	defer f.m.correctUsed(f.ino, counted)
	if granted < size {
		return &fs.PathError{Op: "truncate", Path: f.name, Err: syscall.ENOSPC}
	}
	f.ino.truncate(size, f.m.changeSeq.Add(1))
	return nil
}

// DropCache implements CacheDropper.
func (f *memFile) DropCache() error {
	if err := f.checkOpen("dropcache"); err != nil {
		return err
	}
	f.lock()
	defer f.unlock()
	counted := f.ino.size
	f.ino.dropCache()
	f.m.correctUsed(f.ino, counted)
	return nil
}

func (f *memFile) loseWrites(cause error) {
	f.lock()
	defer f.unlock()
	f.ino.loseWrites()
	if leavesUnwritten(cause) {
		f.ino.leaveUnwritten()
	}
}

func (f *memFile) Size() (int64, error) {
	if err := f.checkOpen("stat"); err != nil {
		return 0, err
	}
	f.ino.mu.RLock()
	defer f.ino.mu.RUnlock()
	return f.ino.size, nil
}

func (f *memFile) Close() error {
	if f.closed.Swap(true) {
		return &fs.PathError{Op: "close", Path: f.name, Err: fs.ErrClosed}
	}
	return nil
}
