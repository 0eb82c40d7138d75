package burst

import (
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/sendfile"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// FS is vfs.OS for the files below one directory. Directory syncs, and the first sync of an opened file, are coalesced
// when many wait. Later syncs of a file are a log's steady work, and wait for nothing else.
type FS struct {
	vfs.FS
	above  map[string]bool // the directories above the root
	volume volume
	rounds *rounds
}

// Open returns the FS for a directory that is durable, as are its ancestors.
func Open(root string) *FS {
	f := &FS{FS: vfs.OS, above: map[string]bool{}}
	for dir := filepath.Clean(root); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		f.above[filepath.Dir(dir)] = true
	}
	f.rounds = newRounds(f.volume.open(root))
	return f
}

// Close must be called after the last sync.
func (f *FS) Close() { f.volume.close() }

// Boot implements vfs.Booter.
func (f *FS) Boot() string { return vfs.Boot(f.FS) }

// SyncDir implements vfs.FS.
func (f *FS) SyncDir(name string) error {
	if f.above[name] {
		return nil
	}
	return f.rounds.sync(func() error { return f.FS.SyncDir(name) }, func() bool { return f.volume.holds(os.Stat(name)) })
}

// OpenFile implements vfs.FS.
func (f *FS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	opened, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &file{osFile: opened.(osFile), fs: f}, nil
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
	fs     *FS
	synced atomic.Bool
}

// Sync implements vfs.File.
func (f *file) Sync() error {
	if f.synced.Swap(true) {
		return f.osFile.Sync()
	}
	return f.fs.rounds.sync(f.osFile.Sync, func() bool { return f.fs.volume.holds(f.Stat()) })
}
