package packfs

import (
	"errors"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Partitions have their files in root/topic/partition. The directory of a small partition is "packed": it is kept in
// memory, and its changes go to one journal that all such directories share. This file routes each call of vfs.FS.
// locate looks up the path, and then most methods have two branches:
//
//   - lockIfPacked succeeds. The call works in memory, and unlockAndTrim then shortens the journal if that is due.
//   - lockIfPacked fails, as it does for a nil Dir. The call goes to the disk. If it may have added or removed a name
//     in a parent (the root or a topic's directory), noteDiskChange remembers that for the parent's next SyncDir.
//
// A packed directory can be unpacked, which moves it to the disk and writes Config.MarkerFile last. So a partition's
// directory on the disk counts only if it has that file.

// FS overlays a disk with packed directories, which exist only in memory and in a journal. Each call goes to the packed
// directory that its path lies in, or else to the disk. Everything below the root must be changed through the FS.
type FS struct {
	cfg     Config
	disk    vfs.FS
	root    string // with slashes
	err     atomic.Pointer[JournalError]
	flusher *wal.Flusher
	journal journal

	// These decide when the journal is rewritten, to shorten it or to rid it of deleted data.
	bytes       atomic.Int64 // of all packed directories
	rewriting   atomic.Bool  // a goroutine is rewriting the journal; only one may
	hasDeadData atomic.Bool  // the journal may hold data that no file has any more
	// erasures counts the announced deletions of data that wait for the next rewrite. lastErasures is how many the last
	// rewrite served.
	erasures, lastErasures atomic.Int64
	retryTrimAtBytes       atomic.Int64 // after a failed trim: the journal size at which to retry

	mu struct {
		sync.Mutex
		dirs    map[string]*Dir
		parents map[string]*parent // the root is "."
	}
}

var _ vfs.Booter = (*FS)(nil)

// The depths of paths. A greater depth lies inside a partition's directory.
const (
	depthOutside = -1 // not below the root
	depthRoot    = 0
	depthTopic   = 1 // root/topic
	depthDir     = 2 // root/topic/partition, which may be packed
)

// place says where a path lies in relation to the root and the packed directories.
type place struct {
	name   string // below the root, with slashes
	depth  int
	dir    *Dir   // the packed directory that the path names or lies in, or nil
	inside string // from depthDir on: the path relative to the partition's directory
}

func (f *FS) locate(name string) place {
	below, ok := strings.CutPrefix(filepath.ToSlash(filepath.Clean(name)), f.root)
	switch {
	case ok && below == "":
		return place{name: ".", depth: depthRoot}
	case !ok || below[0] != '/':
		return place{depth: depthOutside}
	}

	at := place{name: below[1:], depth: strings.Count(below, "/"), inside: "."}
	dir := at.name
	if at.depth > depthDir {
		topic, rest, _ := strings.Cut(at.name, "/")
		partition, inside, _ := strings.Cut(rest, "/")
		dir = at.name[:len(topic)+len("/")+len(partition)]
		at.inside = inside
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	at.dir = f.mu.dirs[dir]
	return at
}

func (f *FS) path(names ...string) string { return filepath.Join(f.root, path.Join(names...)) }

func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// explainMissing keeps a caller from concluding that a partition does not exist while the journal, which may hold it,
// is unreadable. It replaces "does not exist" with the journal's error, for a partition's directory or marker file.
func (f *FS) explainMissing(at place, err error) error {
	standsForPartition := at.depth == depthDir || at.inside == f.cfg.MarkerFile
	if failed := f.Err(); failed != nil && errors.Is(err, fs.ErrNotExist) && standsForPartition {
		return failed
	}
	return err
}

// Boot implements vfs.Booter.
func (f *FS) Boot() string { return vfs.Boot(f.disk) }

// OpenFile implements vfs.FS.
func (f *FS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	at := f.locate(name)
	if !at.dir.lockIfPacked() {
		defer f.noteDiskChange(at)
		opened, err := f.disk.OpenFile(name, flag, perm)
		return opened, f.explainMissing(at, err)
	}
	defer at.dir.unlockAndTrim()
	opened, err := at.dir.openFile(at.inside, flag)
	return opened, pathError("open", name, err)
}

// Rename implements vfs.FS.
func (f *FS) Rename(oldName, newName string) error {
	from := f.locate(oldName)
	to := f.locate(newName)
	if from.dir.lockIfPacked() {
		defer from.dir.unlockAndTrim()
		if from.dir != to.dir {
			return pathError("rename", oldName, fs.ErrInvalid)
		}
		return pathError("rename", oldName, from.dir.journalAndApply(change{kind: rename, name: from.inside, data: []byte(to.inside)}))
	}
	if err := f.beforeRemoval(from); err != nil {
		return err
	}
	defer f.noteDiskChange(from)
	return f.disk.Rename(oldName, newName)
}

// Remove implements vfs.FS.
func (f *FS) Remove(name string) error {
	at := f.locate(name)
	if d := at.dir; d.lockIfPacked() {
		defer d.unlockAndTrim()
		switch {
		case at.depth > depthDir:
			return pathError("remove", name, d.journalAndApply(change{kind: remove, name: at.inside}))
		case len(d.tree) > 0:
			return pathError("remove", name, syscall.ENOTEMPTY)
		}
		return pathError("remove", name, d.journalAndApply(change{kind: dropDir}))
	}

	if at.depth == depthTopic && f.hasPacked(at.name) {
		return pathError("remove", name, syscall.ENOTEMPTY)
	}
	if err := f.beforeRemoval(at); err != nil {
		return err
	}
	defer f.noteDiskChange(at)
	return f.disk.Remove(name)
}

// beforeRemoval is called before a name leaves the disk. For a topic's directory or a marker file it syncs the journal,
// which may have an unsynced record that a partition there is no longer packed. If a crash lost that record but kept
// the removal, the old packed directory would come back.
func (f *FS) beforeRemoval(at place) error {
	f.forgetCreation(at) // if a topic's directory is created again, the root needs another sync
	if at.depth == depthTopic || at.inside == f.cfg.MarkerFile {
		return f.journal.flush()
	}
	return nil
}

// ReadDir implements vfs.FS. It does not show the journal.
func (f *FS) ReadDir(name string) ([]string, error) {
	at := f.locate(name)
	if d := at.dir; d.lockIfPacked() {
		defer d.unlockAndTrim()
		if !d.tree.isDir(at.inside) {
			return nil, pathError("readdir", name, fs.ErrNotExist)
		}
		return d.tree.list(at.inside), nil
	}

	packed := f.packedIn(at.name) // read first, so that a directory being unpacked is in at least one list
	if at.depth == depthRoot {
		packed = f.packedParents()
	}
	names, err := f.disk.ReadDir(name)
	onlyInJournal := len(packed) > 0 && errors.Is(err, fs.ErrNotExist)
	if err != nil && !onlyInJournal {
		return nil, f.explainMissing(at, err)
	}

	names = slices.DeleteFunc(append(names, packed...), func(base string) bool { return at.depth == depthRoot && base == JournalDir })
	slices.Sort(names)
	return slices.Compact(names), nil
}

// MkdirAll implements vfs.FS.
func (f *FS) MkdirAll(name string, perm fs.FileMode) error {
	at := f.locate(name)
	if at.dir.lockIfPacked() {
		defer at.dir.unlockAndTrim()
		return pathError("mkdir", name, at.dir.mkdirAll(at.inside))
	}
	err := f.disk.MkdirAll(name, perm)
	if err == nil && at.depth >= depthDir {
		f.noteMkdirAll(at) // the topic's directory needs a sync; the root too, at the first such call for the topic
		return nil
	}
	// The path is above the partitions, or the call has failed at an unknown level. Any level may be new.
	for ; at.depth > depthRoot; at.depth-- {
		f.noteDiskChange(at)
		at.name = path.Dir(at.name)
	}
	return err
}

func (d *Dir) mkdirAll(name string) error {
	if d.tree.isDir(name) {
		return nil
	}
	if err := d.mkdirAll(path.Dir(name)); err != nil {
		return err
	}
	return d.journalAndApply(change{kind: mkdir, name: name})
}

// SyncDir implements vfs.FS.
func (f *FS) SyncDir(name string) error {
	switch at := f.locate(name); {
	case at.dir != nil:
		return at.dir.sync()
	case at.depth == depthRoot || at.depth == depthTopic:
		return f.syncParent(at.name)
	}
	return f.disk.SyncDir(name)
}
