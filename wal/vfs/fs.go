package vfs

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
)

// FS is a file system. Names are slash or OS paths as package path/filepath cleans them. Errors are *fs.PathError (or
// *os.LinkError) and work with errors.Is for fs.ErrNotExist, fs.ErrExist and the like. Safe for concurrent use.
type FS interface {
	// OpenFile opens a file with the flags of package os (O_RDONLY or O_RDWR,
	// with O_CREATE, O_EXCL, O_TRUNC). Its directory must exist.
	OpenFile(name string, flag int, perm fs.FileMode) (File, error)
	// Rename moves a file over another name of the same directory, replacing what was there. Durable after SyncDir, or
	// on return on a system where SyncDir does nothing.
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

// Booter is an optional interface of an FS. Boot returns an ID of the machine's current boot, or "" if it is unknown.
// Unsynced writes outlive their process in the page cache and are lost only when the machine goes down. So if two calls
// return the same non-empty ID, everything written between them was kept, unless a Sync failed.
type Booter interface {
	Boot() string
}

var _ = []Booter{osFS{}, (*Mem)(nil), (*injectFS)(nil)}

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
