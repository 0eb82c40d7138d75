package packfs

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"path"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Packed directories exist only as records in the journal, so Open rebuilds them in memory. The last process may have
// crashed while it was unpacking one, that is, copying it to the disk. Invariant: a copy on the disk counts if and only
// if it has the commit marker file, which is written last.
//
//  1. replay applies the journal's records in order.
//  2. reconcile looks for a copy of each packed directory on the disk. A complete copy replaces the packed directory,
//     and an incomplete one is removed before that directory's next change.
//  3. If either step fails, failOpen forgets all packed directories. Those on the disk keep working.

// JournalDir is the journal's name below the root.
const JournalDir = "packed"

// Config says where directories are packed, and how many.
type Config struct {
	Disk       vfs.FS
	Root       string // the caller holds a lock on it
	MarkerFile string // the commit marker file: every unpacked directory has it, and Unpack writes it last
	Logger     *slog.Logger
	// Wanted reports whether a new directory should be packed.
	Wanted func() bool
	// RemoveCopy removes the files that a failed Unpack has left in a directory of Disk. Only the caller can tell them
	// from foreign files, which must stay. It may be nil with ReadOnly.
	RemoveCopy func(disk vfs.FS, dir string) error
	// SyncAll may sync the whole file system, in place of the given number of syncs in and above a directory of Disk.
	// It reports whether it has done so. It may be nil.
	SyncAll func(dir string, syncs int) bool
	// DirBytes bounds one packed directory, by default to 64 KiB. TotalBytes bounds all of them, by default to 32 MiB.
	DirBytes, TotalBytes int64
	// SegmentBytes is the journal's segment size; 0: 2 MiB.
	SegmentBytes int64
	// ReadOnly is for inspection: Open changes nothing, and no packed directory can be changed.
	ReadOnly bool
}

// Open reads the journal, which need not exist yet. If the journal is unreadable, Err says why. Each use of a directory
// that is not on the disk then fails with the same error, since the directory may be in the journal.
func Open(cfg Config) *FS {
	cfg.DirBytes = cmp.Or(cfg.DirBytes, 64<<10)
	cfg.TotalBytes = cmp.Or(cfg.TotalBytes, 32<<20)
	cfg.SegmentBytes = cmp.Or(cfg.SegmentBytes, 2<<20)
	f := &FS{cfg: cfg, disk: cfg.Disk, root: filepath.ToSlash(filepath.Clean(cfg.Root)), flusher: wal.NewFlusher(1)}
	f.flusher.SetOpenFilesMax(2)
	f.journal.ioMu = make(ioMutex, 1)
	f.mu.dirs = map[string]*Dir{}
	f.mu.parents = map[string]*parent{}

	if err := f.replay(); err != nil {
		f.failOpen(err)
		return f
	}
	if err := f.reconcile(); err != nil {
		f.failOpen(err)
	}
	return f
}

// failOpen forgets what Open has read of a journal that it cannot read to the end.
func (f *FS) failOpen(cause error) {
	text := fmt.Sprintf("the journal of small partitions, %s, cannot be read: %v", f.path(JournalDir), cause)
	f.err.Store(&JournalError{text, IsDamage(cause)})
	clear(f.mu.dirs)
	clear(f.mu.parents)
	f.bytes.Store(0)
	if f.journal.log.Load() != nil {
		_ = f.journal.log.Load().Close() // nothing depends on it
	}
	f.journal = journal{ioMu: f.journal.ioMu}
}

// Err returns why the journal could not be read. f may be nil.
func (f *FS) Err() error {
	if f == nil {
		return nil
	}
	if err := f.err.Load(); err != nil {
		return err
	}
	return nil
}

// Close syncs and closes the journal. f may be nil.
func (f *FS) Close() (err error) {
	if f == nil {
		return nil
	}
	if f.journal.log.Load() != nil {
		err = f.journal.log.Load().Close()
	}
	return errors.Join(err, f.flusher.Close())
}

func (f *FS) openJournal() (*wal.Log, error) {
	return wal.Open(f.path(JournalDir), wal.Config{
		FS: f.disk, SegmentBytes: f.cfg.SegmentBytes, Flusher: f.flusher, Logger: f.cfg.Logger,
		NoLock: true, ReadOnly: f.cfg.ReadOnly,
	})
}

func (f *FS) replay() error {
	j := &f.journal
	log, err := f.openJournal()
	if err != nil {
		return err
	}

	j.log.Store(log)
	first, _ := log.First()
	last, _ := log.Last()
	j.lastKey.Store(last)
	j.syncedKey.Store(last)
	j.size.Store(log.Size())

	r := log.NewReader(first)
	defer r.Close()
	for {
		rec, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := f.replayRecord(rec); err != nil {
			return fmt.Errorf("record %d: %w", rec.Key, err)
		}
	}
}

// replayRecord applies a record of the journal. It skips changes to an unknown directory: the segment that created the
// directory has been deleted, and a later record has its whole content or drops it.
func (f *FS) replayRecord(rec wal.Record) error {
	name, changes, err := parseRecord(rec.Payload, nil)
	if err != nil {
		return err
	}
	for _, c := range changes {
		d := f.mu.dirs[name]
		if d == nil && c.kind != beginDir {
			if len(c.data) > 0 {
				f.hasDeadData.Store(true) // the journal holds data that no file has, which is yet to be erased
			}
			continue
		}
		if d == nil {
			d = f.insertLocked(name)
		}
		if err := d.tree.check(c); err != nil {
			return fmt.Errorf("%s/%s: %w", name, c.name, err)
		}
		d.apply(rec.Key, c)
	}
	return nil
}

// reconcile compares the packed directories with the disk, and finishes the calls of Unpack that a crash has
// interrupted.
func (f *FS) reconcile() error {
	// A parent is a directory above packed ones. One listing of it finds the copies of all of them.
	maps.DeleteFunc(f.mu.parents, func(_ string, p *parent) bool { return len(p.packed) == 0 })
	for name := range f.mu.parents {
		onDisk, err := f.disk.ReadDir(f.path(name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		for _, base := range onDisk {
			d := f.mu.dirs[path.Join(name, base)]
			if d == nil {
				continue
			}
			if err := d.reconcile(); err != nil {
				return err
			}
		}
	}
	return nil
}

// reconcile handles a packed directory that is on the disk too. If the copy there is complete, reconcile makes it
// durable and drops the directory from the journal.
func (d *Dir) reconcile() error {
	f := d.fs
	names, err := f.disk.ReadDir(d.path("."))
	if err != nil || !slices.Contains(names, f.cfg.MarkerFile) {
		d.staleCopy = true // the copy is incomplete, and is removed before the directory's next change
		return err
	}

	if !f.cfg.ReadOnly {
		if err := vfs.SyncName(f.disk, d.path(f.cfg.MarkerFile)); err != nil {
			return err
		}
		f.journal.forget(d.name)
	}
	d.apply(noRecord, change{kind: dropDir}) // no sync has to wait for this change
	return nil
}
