package vfs

import (
	"io/fs"
	"os"
	"slices"
)

const createFlags = os.O_CREATE | os.O_TRUNC

// OS is the operating system's file system. Where the system allows, it does not follow a symbolic link in the last
// element of a file's path.
var OS FS = osFS{}

type osFS struct{}

func (osFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	// With flagLocate, this package asks which file system is behind any wrappers, to lock a file or to read the free
	// space. The result travels as an error, because a wrapper would hide a File inside its own.
	if flag&flagLocate != 0 {
		return nil, &located{lock: lockFile, space: volumeSpace, name: name, onOS: true}
	}
	f, err := openFile(name, flag|openFlags, perm)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

// openFile is like os.OpenFile, but retries if it lacked a descriptor and a cached file could be closed.
func openFile(name string, flag int, perm fs.FileMode) (f *os.File, err error) {
	err = withDescriptor(func() error {
		f, err = sysOpen(name, flag, perm)
		return err
	})
	return f, err
}

func (osFS) Rename(oldName, newName string) error { return rename(oldName, newName) }
func (osFS) Remove(name string) error             { return os.Remove(name) }

func (osFS) ReadDir(name string) ([]string, error) {
	f, err := openFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(-1)
	slices.Sort(names)
	return names, err
}

func (osFS) MkdirAll(name string, perm fs.FileMode) error {
	if os.Mkdir(name, perm) == nil {
		return nil // one call instead of three
	}
	return os.MkdirAll(name, perm)
}

func (osFS) SyncDir(name string) error { return syncDir(name) }

// osFile is a file whose Sync is the cheapest call that keeps File's promise.
type osFile struct{ *os.File }

func (f osFile) Sync() error { return syncData(f.File) }

// SendfileSource implements sendfile.Source.
func (f osFile) SendfileSource() *os.File { return f.File }

// Reserve implements Reserver.
func (f osFile) Reserve(n int64) error { return reserve(f.File, n) }

// DropCache implements CacheDropper.
func (f osFile) DropCache() error { return dropCache(f.File) }

func (f osFile) Size() (int64, error) {
	st, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

// Mapped is [OS] for a log that appends many small records one at a time and seldom
// syncs. On Linux it copies such writes into a shared mapping of the file, which
// spares each a system call. On other systems it behaves as OS.
//
// The files and the promises are the same: a write that has returned survives the death of the process, Sync makes it
// durable, and a failed write returns an error. The price is paid when the disk stalls or the file system is frozen.
// The Go runtime cannot interrupt a goroutine that waits in a page fault, so the next garbage collection stops the
// whole process until the disk responds. With OS only the writer waits.
//
// Deprecated: A stalled disk can stop the whole process. Use [OS], and append several records in one call.
var Mapped FS = mappedFS{}

type mappedFS struct{ osFS }

func (mappedFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	f, err := osFS{}.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return mapWrites(f.(osFile)), nil
}
