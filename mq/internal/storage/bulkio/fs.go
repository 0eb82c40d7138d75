package bulkio

import (
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/sendfile"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Every method that changes a file or a directory calls noteChange. That lets the coalescer skip a sync if nothing has
// changed since it last synced the whole file system. Such a sync covers only the files that volume.holds: an operator
// may have mounted another file system below the root.

// FS is vfs.OS for the files below one directory. Directory syncs, and the first sync of a new file or of one that the
// last process wrote, are coalesced when many wait. All other syncs follow a log's normal appends, and begin at once.
//
// What is synced through an FS must have been changed through it, or before it was opened.
type FS struct {
	vfs.FS
	ancestors map[string]bool // the directories above the root
	volume    volume          // the file system of the root
	coalescer *rounds         // replaces many concurrent syncs with one sync of the file system
}

var _ vfs.Booter = (*FS)(nil)

// Open returns the FS for a directory that is durable, as are its ancestors.
func Open(root string) *FS {
	f := &FS{FS: vfs.OS, ancestors: map[string]bool{}}
	for dir := filepath.Clean(root); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		f.ancestors[filepath.Dir(dir)] = true
	}
	syncVolume := f.volume.open(root)
	f.coalescer = newRounds(syncVolume)
	return f
}

// Close must be called after the last sync.
func (f *FS) Close() { f.volume.close() }

// Boot implements vfs.Booter.
func (f *FS) Boot() string { return vfs.Boot(f.FS) }

// SyncDir implements vfs.FS.
func (f *FS) SyncDir(name string) error {
	if f.ancestors[name] { // Open requires these directories to be durable already
		return nil
	}
	syncAlone := func() error { return f.FS.SyncDir(name) }
	onVolume := func() bool { return f.volume.holds(os.Stat(name)) }
	return f.coalescer.sync(syncAlone, onVolume)
}

// SyncAll is for a caller that needs several syncs below a directory, in any order. If enough others wait too, it syncs
// the file system and returns true. Otherwise the caller does its syncs itself, and learns of their failures.
func (f *FS) SyncAll(dir string, syncs int) bool {
	return f.volume.holds(os.Stat(dir)) && f.coalescer.join(syncs)
}

// OpenFile implements vfs.FS.
func (f *FS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	createsOrEmpties := flag&(os.O_CREATE|os.O_TRUNC) != 0
	if createsOrEmpties {
		defer f.coalescer.noteChange()
	}
	opened, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &file{osFile: opened.(osFile), fs: f, isNew: createsOrEmpties}, nil
}

// Rename implements vfs.FS.
func (f *FS) Rename(oldName, newName string) error {
	defer f.coalescer.noteChange()
	return f.FS.Rename(oldName, newName)
}

// Remove implements vfs.FS.
func (f *FS) Remove(name string) error {
	defer f.coalescer.noteChange()
	return f.FS.Remove(name)
}

// MkdirAll implements vfs.FS.
func (f *FS) MkdirAll(name string, perm fs.FileMode) error {
	defer f.coalescer.noteChange()
	return f.FS.MkdirAll(name, perm)
}

// osFile is a file of vfs.OS.
type osFile interface {
	vfs.File
	vfs.CacheDropper
	vfs.Reserver
	sendfile.Source
	Stat() (fs.FileInfo, error)
}

type file struct {
	osFile
	fs         *FS
	isNew      bool        // it was opened to be created or emptied
	syncsAlone atomic.Bool // Sync goes straight to the file, and is not coalesced with other files' syncs
}

// WriteAt implements vfs.File.
func (f *file) WriteAt(p []byte, off int64) (int, error) {
	defer f.fs.coalescer.noteChange()
	if !f.isNew {
		// A write to an existing file is a log's normal append. Its sync must not wait for other syncs to gather.
		f.syncsAlone.Store(true)
	}
	return f.osFile.WriteAt(p, off)
}

// Truncate implements vfs.File.
func (f *file) Truncate(size int64) error {
	defer f.fs.coalescer.noteChange()
	return f.osFile.Truncate(size)
}

// Sync implements vfs.File.
func (f *file) Sync() error {
	alone := f.syncsAlone.Swap(true) // only a file's first sync may be coalesced
	if alone {
		return f.osFile.Sync()
	}
	onVolume := func() bool { return f.fs.volume.holds(f.Stat()) }
	return f.fs.coalescer.sync(f.osFile.Sync, onVolume)
}
