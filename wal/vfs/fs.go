package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"

	"github.com/vivarium-go/vivarium/internal/base/syserr"
)

// FS is a file system. Names are slash or OS paths as package path/filepath
// cleans them. Errors are *fs.PathError (or *os.LinkError) and answer errors.Is
// for fs.ErrNotExist, fs.ErrExist and the like. Safe for concurrent use.
type FS interface {
	// OpenFile opens a file with the flags of package os (O_RDONLY or O_RDWR,
	// with O_CREATE, O_EXCL, O_TRUNC). Its directory must exist.
	OpenFile(name string, flag int, perm fs.FileMode) (File, error)
	// Rename moves a file over another name of the same directory, replacing
	// what was there. Durable after SyncDir, or, on a system where that does
	// nothing, on return.
	Rename(oldName, newName string) error
	// Remove removes a file or an empty directory. Durable after SyncDir.
	Remove(name string) error
	// ReadDir returns the names in a directory, sorted.
	ReadDir(name string) ([]string, error)
	// MkdirAll creates a directory and those above it. Durable after a SyncDir
	// of each parent; see MakeDir.
	MkdirAll(name string, perm fs.FileMode) error
	// SyncDir makes the names in a directory durable.
	SyncDir(name string) error
}

// File is an open file. Safe for concurrent use; writes that overlap one
// another or a read have no order among themselves.
type File interface {
	io.ReaderAt
	io.WriterAt
	// Sync makes the file's content and size durable, not its name. After it
	// failed, nothing is known about what was written since the last success,
	// and a later success proves nothing.
	Sync() error
	Truncate(size int64) error
	Size() (int64, error)
	Close() error
}

// CacheDropper is an optional interface of a File. DropCache evicts the file's clean pages from the page cache, so that
// the next read comes from the disk. It matters after a failed Sync, when the cache may show bytes that never reached
// the disk. An error means that the cache may be unchanged; some systems always return one.
type CacheDropper interface {
	DropCache() error
}

// Reserver is an optional interface of a File. Reserve preallocates n bytes after the end of the file without changing
// its size. It is a hint that keeps a growing file contiguous, on systems that have a call for it.
type Reserver interface {
	Reserve(n int64) error
}

// ErrLocked is returned by Lock and LockShared when a conflicting lock is held.
var ErrLocked = errors.New("locked by another holder")

// flagLocate makes the OpenFile of OS and Mem open nothing and return a *located. It is how Lock gets through a
// wrapper, which inherits the methods of FS and no others. No flag of package os has this bit, and to a foreign FS the
// call is a harmless open for reading.
const flagLocate = 1 << 27

// located tells Lock, Space, Abs and SyncName which file system is behind any wrappers, and the file's name there. It
// is passed as an error because a wrapper would hide a File inside one of its own.
type located struct {
	lock  func(name string, shared bool) (io.Closer, error)
	space func(dir string) (total, free int64, err error)
	name  string
	onOS  bool
	model NameSync // of a Mem
}

func (l *located) Error() string { return "vfs: located " + l.name + " for a lock" }

// Lock takes an exclusive lock named by a file, which it creates. It fails with
// an error that Is ErrLocked when this or another process holds it. The lock
// ends with Close, with the process, and on Mem with a crash. On a file system that
// neither is nor wraps one of this package, the error Is errors.ErrUnsupported.
func Lock(fsys FS, name string) (io.Closer, error) { return lock(fsys, name, false) }

// LockShared takes a shared lock, which conflicts only with an exclusive one. It creates nothing: for a missing file it
// returns an error that Is fs.ErrNotExist.
func LockShared(fsys FS, name string) (io.Closer, error) { return lock(fsys, name, true) }

func lock(fsys FS, name string, shared bool) (io.Closer, error) {
	f, err := fsys.OpenFile(name, os.O_RDONLY|flagLocate, 0)
	if l, ok := errors.AsType[*located](err); ok {
		return l.lock(l.name, shared)
	}
	if err == nil {
		_ = f.Close()
	}
	return nil, &fs.PathError{Op: "lock", Path: name, Err: errors.ErrUnsupported}
}

// ReadFile returns the content of a file of at most limit bytes; a longer one
// is an error, found before anything is allocated.
func ReadFile(fsys FS, name string, limit int64) ([]byte, error) {
	f, err := fsys.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}

	if size > limit {
		return nil, &fs.PathError{Op: "read", Path: name, Err: fmt.Errorf("%d bytes, more than the limit of %d", size, limit)}
	}
	data := make([]byte, size)
	n, err := f.ReadAt(data, 0)
	if err != nil && (err != io.EOF || int64(n) < size) {
		return nil, err
	}
	return data, nil
}

// temporary is the suffix of a file that is being written or removed.
const temporary = ".tmp"

// WriteFile replaces a file's content atomically and durably: after a crash it
// holds the old content or the new. One writer at a time for each name.
func WriteFile(fsys FS, name string, data []byte) error {
	return ReplaceFile(fsys, name, func(f File) error {
		_, err := f.WriteAt(data, 0)
		return err
	})
}

// ReplaceFile is WriteFile for a content that write produces. It writes
// name+".tmp", syncs it and gives it the name with Rename; after an error that file
// may be left.
func ReplaceFile(fsys FS, name string, write func(f File) error) error {
	tmp := name + temporary
	f, err := fsys.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		// The leftover must not be overwritten: after a crash during a rename, the final name may refer to the same
		// file.
		if err = fsys.Remove(tmp); err == nil {
			f, err = fsys.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		}
	}
	if err != nil {
		return err
	}

	err = write(f)
	if err == nil {
		err = syncBeforeRename(f)
	}
	cerr := f.Close()
	if err == nil {
		err = cerr
	}
	if err != nil {
		return err
	}

	return Rename(fsys, tmp, name)
}

// Rename is FS.Rename, durable on return on every system: the directory is synced
// or, where that is not possible, the file under its new name.
func Rename(fsys FS, oldName, newName string) error {
	if err := fsys.Rename(oldName, newName); err != nil {
		return err
	}
	err := fsys.SyncDir(filepath.Dir(newName))
	if NoDirSync(err) {
		err = syncFile(fsys, newName)
	}
	return err
}

// SyncName makes a file's directory entry durable. A process calls it for a file that it finds at startup, because the
// previous process may have died in the middle of Rename.
func SyncName(fsys FS, name string) error {
	err := fsys.SyncDir(filepath.Dir(name))
	if NoDirSync(err) || (err == nil && !dirsSync(fsys, name)) {
		err = syncFile(fsys, name)
	}
	return err
}

// dirsSync reports whether a successful SyncDir has an effect on a file's name.
func dirsSync(fsys FS, name string) bool {
	f, err := fsys.OpenFile(name, os.O_RDONLY|flagLocate, 0)
	if err == nil {
		_ = f.Close()
	}
	if l, ok := errors.AsType[*located](err); ok && !l.onOS {
		return l.model == NamesByDir
	}
	return runtime.GOOS != "windows"
}

func syncFile(fsys FS, name string) error {
	f, err := fsys.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	err = f.Sync()
	cerr := f.Close()
	if err == nil {
		err = cerr
	}
	return err
}

// Remove removes a file so that no crash brings it back, on every system. Only a rename is durable everywhere, so
// Remove first renames the file to name+".tmp". A crash may bring back that name.
func Remove(fsys FS, name string) error {
	if err := Rename(fsys, name, name+temporary); err != nil {
		return err
	}
	return fsys.Remove(name + temporary)
}

// SyncDir is like FS.SyncDir, but returns nil where directories cannot be synced. Names are then only as durable as
// Rename, Remove and File.Sync make them.
func SyncDir(fsys FS, name string) error {
	err := fsys.SyncDir(name)
	if NoDirSync(err) {
		return nil
	}
	return err
}

// NoDirSync reports whether an error from FS.SyncDir means that the file system cannot sync directories at all. Folders
// that a host shares with its virtual machines and containers are an example.
func NoDirSync(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.EINVAL)
}

// MakeDir creates a directory and its parents, durably. It also syncs the parents that existed, since their creator may
// not have. It assumes that a parent is durable if this process may not read it, if it is on a read-only file system,
// or if it cannot be synced.
func MakeDir(fsys FS, name string) error {
	if err := fsys.MkdirAll(name, 0o700); err != nil {
		return err
	}
	for dir := filepath.Clean(name); ; {
		up := filepath.Dir(dir)
		if up == dir {
			return nil
		}
		err := fsys.SyncDir(up)
		cannotSync := errors.Is(err, fs.ErrPermission) || syserr.ReadOnly.Has(err) || NoDirSync(err)
		if err != nil && !cannotSync {
			return err
		}
		dir = up
	}
}

// Booter is an optional interface of an FS. Boot returns an ID of the machine's current boot, or "" if it is unknown.
// Unsynced writes outlive their process in the page cache and are lost only when the machine goes down. So if two calls
// return the same non-empty ID, everything written between them was kept, unless a Sync failed.
type Booter interface {
	Boot() string
}

// Boot returns the boot ID of fsys, or "" if fsys is not a Booter.
func Boot(fsys FS) string {
	if b, ok := fsys.(Booter); ok {
		return b.Boot()
	}
	return ""
}

// Boot implements Booter. The ID is known on Linux, macOS and Windows.
func (osFS) Boot() string { return bootID() }

// Boot implements Booter. A crash clone has another ID than its original.
func (m *Mem) Boot() string { return "memory-" + strconv.Itoa(m.crashes) }

// Boot implements Booter if the wrapped file system does.
func (i *injectFS) Boot() string { return Boot(i.fsys) }

// syncBeforeRename makes sure that no crash keeps a later rename of a file, but loses its content. A file system that
// stores all changes in order needs no sync for that.
func syncBeforeRename(f File) error {
	if ordered, ok := f.(interface{ ChangesInOrder() bool }); ok && ordered.ChangesInOrder() {
		return nil
	}
	return f.Sync()
}
