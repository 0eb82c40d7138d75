package packfs

import (
	"errors"
	"io/fs"
	"path"
	"sync/atomic"
)

// Dir is a partition's directory. It begins packed: its files are in memory, and each change is a record of the
// journal. It leaves the journal for good when it is removed, or when Unpack moves it to the disk.
//
// The journal's records are numbered by keys. A sync of the directory makes the journal durable up to lastKey.
type Dir struct {
	fs          *FS
	name        string // below the root
	bytes       atomic.Int64
	lastKey     atomic.Uint64 // the key of its newest record
	leftJournal atomic.Bool   // unpacked or removed

	ioMu ioMutex // held during a change or an Unpack
	// staleCopy says that the disk may hold a copy from a failed Unpack. That copy is removed before the next change,
	// because after a crash it could override the journal.
	staleCopy bool

	// Writers of these fields hold both ioMu and FS.mu.
	tree        tree
	snapshotKey uint64 // the key of its newest snapshot, from which a replay can rebuild it

	openFiles []*file // guarded by FS.mu
}

// Find returns the directory of a name if it is packed. f may be nil.
func (f *FS) Find(name string) *Dir {
	if f == nil {
		return nil
	}
	return f.locate(name).dir
}

// Add creates a packed directory to which size bytes are about to be written. It returns nil if the directory is on the
// disk already, or belongs there; the caller then creates it. Calls for the same name must not overlap. f may be nil.
func (f *FS) Add(name string, size int) (*Dir, error) {
	if f == nil || f.Err() != nil {
		return nil, nil
	}
	at := f.locate(name)
	if at.dir != nil { // it is packed already
		return at.dir, nil
	}
	isPartitionDir := at.depth == depthDir
	if !isPartitionDir || !f.fits(0, size) || !f.cfg.Wanted() {
		return nil, nil
	}
	if _, err := f.disk.ReadDir(name); !errors.Is(err, fs.ErrNotExist) {
		return nil, err // nil if the directory is on the disk
	}

	f.mu.Lock()
	d := f.insertLocked(at.name)
	d.ioMu.lock() // it is free: no other goroutine knows d
	f.mu.Unlock()
	defer d.ioMu.unlock()
	if err := d.journalAndApply(change{kind: beginDir}); err != nil {
		d.apply(noRecord, change{kind: dropDir}) // undoes insertLocked
		return nil, err
	}
	return d, nil
}

// fits reports whether a directory of the given size can grow by more bytes and stay packed.
func (f *FS) fits(size int64, more int) bool {
	return size+int64(more) <= f.cfg.DirBytes && f.bytes.Load()+int64(more) <= f.cfg.TotalBytes
}

// Outgrows reports whether the directory is to be unpacked before it takes size bytes more. d may be nil.
func (d *Dir) Outgrows(size int) bool {
	packed := d != nil && !d.leftJournal.Load()
	return packed && size > 0 && !d.fs.fits(d.bytes.Load(), size)
}

func (f *FS) insertLocked(name string) *Dir {
	d := &Dir{fs: f, name: name, ioMu: make(ioMutex, 1)}
	f.mu.dirs[name] = d
	f.parentLocked(path.Dir(name)).packed[path.Base(name)] = struct{}{}
	return d
}

func (d *Dir) path(name string) string { return d.fs.path(d.name, name) }

// lockIfPacked locks ioMu and returns true, unless the directory is not packed. d may be nil.
func (d *Dir) lockIfPacked() bool {
	if d == nil {
		return false
	}
	d.ioMu.lock()
	if d.leftJournal.Load() {
		d.ioMu.unlock()
		return false
	}
	return true
}

// unlockAndTrim unlocks ioMu, and trims the journal if that is due.
func (d *Dir) unlockAndTrim() {
	d.ioMu.unlock()
	d.fs.trim()
}

// journalAndApply writes a change to the journal, and then applies it in memory. The caller holds ioMu.
func (d *Dir) journalAndApply(c change) error {
	if err := d.tree.check(c); err != nil {
		return err
	}
	if err := d.removeStaleCopy(); err != nil {
		return err
	}
	key, err := d.fs.journal.append(d.name, c)
	if err != nil {
		return err
	}
	d.apply(key, c)
	return nil
}

// noRecord is the key of a change for which no sync has to wait.
const noRecord = 0

// apply makes a change in memory. key is the change's record in the journal, or noRecord.
func (d *Dir) apply(key uint64, c change) {
	f := d.fs
	f.mu.Lock()
	defer f.mu.Unlock()
	if d.tree.discards(c) {
		f.hasDeadData.Store(true) // the journal holds bytes that no file has any more
	}

	d.tree.apply(c)
	d.lastKey.Store(key)
	size := d.tree.bytes()
	// Adding or dropping a directory also changes its parent, the topic's directory, whose next sync must cover this
	// record.
	switch c.kind {
	case beginDir:
		d.snapshotKey = key
		raise(&f.parentLocked(path.Dir(d.name)).lastKey, key)
	case dropDir:
		size = 0
		d.leftJournal.Store(true)
		p := f.parentLocked(path.Dir(d.name))
		raise(&p.lastKey, key)
		delete(p.packed, path.Base(d.name))
		delete(f.mu.dirs, d.name)
	}
	oldSize := d.bytes.Swap(size)
	f.bytes.Add(size - oldSize)
}

// appendSnapshot appends the directory's whole content to the journal. The caller holds ioMu.
func (d *Dir) appendSnapshot() error {
	key, err := d.fs.journal.append(d.name, d.tree.snapshot()...)
	if err != nil {
		return err
	}
	d.fs.mu.Lock()
	defer d.fs.mu.Unlock()
	d.snapshotKey = key
	return nil
}

// sync makes the directory's changes durable.
func (d *Dir) sync() error { return d.fs.journal.sync(d.lastKey.Load()) }
