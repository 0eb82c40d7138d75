package vfs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
)

// OpKind is a kind of operation on a file system.
type OpKind int

// The operations. Those up to OpReadDir change nothing on the disk.
const (
	OpOpen OpKind = iota // OpenFile without O_CREATE and O_TRUNC
	OpRead
	OpSize
	OpReadDir
	OpClose
	OpDropCache
	OpCreate // OpenFile with O_CREATE or O_TRUNC
	OpWrite
	OpSync
	OpTruncate
	OpRename
	OpRemove
	OpMkdir
	OpSyncDir
)

var opNames = [...]string{
	"open", "read", "size", "readdir", "close", "dropcache",
	"create", "write", "sync", "truncate", "rename", "remove", "mkdir", "syncdir",
}

// String returns the operation's name.
func (k OpKind) String() string {
	if k < 0 || int(k) >= len(opNames) {
		return fmt.Sprintf("OpKind(%d)", int(k))
	}
	return opNames[k]
}

// Op is an operation about to happen.
type Op struct {
	Kind OpKind
	// Name is the file or directory; for a rename, the old name.
	Name string
	// Off and Len are the range of a read or write; Off is the size for a
	// truncation.
	Off int64
	Len int
}

// Changes reports whether the operation may change what is on the disk.
func (o Op) Changes() bool { return o.Kind >= OpCreate }

// ErrSyncLost, returned by a hook on a Mem, injects the worst form of a failure. After such a Sync, the unsynced writes
// never become durable, although later syncs succeed and the writes stay visible until DropCache. Such a Rename changes
// the names, but not durably.
var ErrSyncLost = errors.New("writes lost by a failed sync")

// ShortWriteError, injected into a write, lets its first N bytes through.
type ShortWriteError struct {
	N   int
	Err error
}

// Error implements error.
func (e *ShortWriteError) Error() string {
	return fmt.Sprintf("short write of %d bytes: %v", e.N, e.Err)
}

// Unwrap returns the cause.
func (e *ShortWriteError) Unwrap() error { return e.Err }

// Inject returns a file system that calls hook before each operation of fsys and its files. If hook returns an error,
// the operation fails with that error and is not performed. Several goroutines may call the hook at once.
func Inject(fsys FS, hook func(Op) error) FS {
	return &injectFS{fsys: fsys, hook: hook}
}

type injectFS struct {
	fsys FS
	hook func(Op) error
}

var _ interface{ Unwrap() FS } = (*injectFS)(nil)

// InMemory reports whether fsys is a *Mem, directly or behind Inject or another wrapper with a method Unwrap() FS. Such
// a disk gains nothing from preallocation or from dropping a cache.
func InMemory(fsys FS) bool { return unwrapMem(fsys) != nil }

// unwrapMem returns the Mem that fsys is or wraps, or nil.
func unwrapMem(fsys FS) *Mem {
	for {
		wrapper, ok := fsys.(interface{ Unwrap() FS })
		if !ok {
			break
		}
		fsys = wrapper.Unwrap()
	}
	m, _ := fsys.(*Mem)
	return m
}

// Unwrap returns the wrapped file system.
func (i *injectFS) Unwrap() FS { return i.fsys }

func (i *injectFS) runHook(op Op) error {
	if err := i.hook(op); err != nil {
		return &fs.PathError{Op: op.Kind.String(), Path: op.Name, Err: err}
	}
	return nil
}

func (i *injectFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	if flag&flagLocate != 0 { // the hook does not see locks
		return i.fsys.OpenFile(name, flag, perm)
	}
	kind := OpOpen
	if flag&createFlags != 0 {
		kind = OpCreate
	}
	if err := i.runHook(Op{Kind: kind, Name: name}); err != nil {
		return nil, err
	}
	f, err := i.fsys.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &injectFile{i: i, f: f, name: name}, nil
}

func (i *injectFS) Rename(oldName, newName string) error {
	if err := i.runHook(Op{Kind: OpRename, Name: oldName}); err != nil {
		if m, ok := i.fsys.(*Mem); ok && errors.Is(err, ErrSyncLost) {
			const writeThrough = false
			_ = m.rename(oldName, newName, writeThrough) // the injected error takes precedence
		}
		return err
	}
	return i.fsys.Rename(oldName, newName)
}

func (i *injectFS) Remove(name string) error {
	if err := i.runHook(Op{Kind: OpRemove, Name: name}); err != nil {
		return err
	}
	return i.fsys.Remove(name)
}

func (i *injectFS) ReadDir(name string) ([]string, error) {
	if err := i.runHook(Op{Kind: OpReadDir, Name: name}); err != nil {
		return nil, err
	}
	return i.fsys.ReadDir(name)
}

func (i *injectFS) MkdirAll(name string, perm fs.FileMode) error {
	if err := i.runHook(Op{Kind: OpMkdir, Name: name}); err != nil {
		return err
	}
	return i.fsys.MkdirAll(name, perm)
}

func (i *injectFS) SyncDir(name string) error {
	if err := i.runHook(Op{Kind: OpSyncDir, Name: name}); err != nil {
		return err
	}
	return i.fsys.SyncDir(name)
}

type injectFile struct {
	i    *injectFS
	f    File
	name string
}

var (
	_ CacheDropper = (*injectFile)(nil)
	_ interface {
		UnwrapForWrite(off int64, n int) (File, error)
	} = (*injectFile)(nil)
)

func (f *injectFile) ReadAt(p []byte, off int64) (int, error) {
	if err := f.i.runHook(Op{Kind: OpRead, Name: f.name, Off: off, Len: len(p)}); err != nil {
		return 0, err
	}
	return f.f.ReadAt(p, off)
}

func (f *injectFile) WriteAt(p []byte, off int64) (int, error) {
	if err := f.i.runHook(Op{Kind: OpWrite, Name: f.name, Off: off, Len: len(p)}); err != nil {
		n := 0
		if short, ok := errors.AsType[*ShortWriteError](err); ok {
			n, _ = f.f.WriteAt(p[:min(short.N, len(p))], off)
		}
		return n, err
	}
	return f.f.WriteAt(p, off)
}

// UnwrapForWrite returns the wrapped file, to a caller that allocates n bytes at off by a system call of its own. The
// hook sees that as a write.
func (f *injectFile) UnwrapForWrite(off int64, n int) (File, error) {
	return f.f, f.i.runHook(Op{Kind: OpWrite, Name: f.name, Off: off, Len: n})
}

func (f *injectFile) Sync() error {
	if err := f.i.runHook(Op{Kind: OpSync, Name: f.name}); err != nil {
		if m, ok := f.f.(*memFile); ok && errors.Is(err, ErrSyncLost) {
			m.loseWrites(err)
		}
		return err
	}
	return f.f.Sync()
}

func (f *injectFile) Truncate(size int64) error {
	if err := f.i.runHook(Op{Kind: OpTruncate, Name: f.name, Off: size}); err != nil {
		return err
	}
	return f.f.Truncate(size)
}

// DropCache implements CacheDropper. It fails if the wrapped file is not a CacheDropper.
func (f *injectFile) DropCache() error {
	if err := f.i.runHook(Op{Kind: OpDropCache, Name: f.name}); err != nil {
		return err
	}
	if d, ok := f.f.(CacheDropper); ok {
		return d.DropCache()
	}
	return &fs.PathError{Op: "drop cache", Path: f.name, Err: errors.ErrUnsupported}
}

func (f *injectFile) Size() (int64, error) {
	if err := f.i.runHook(Op{Kind: OpSize, Name: f.name}); err != nil {
		return 0, err
	}
	return f.f.Size()
}

func (f *injectFile) Close() error {
	err := f.i.runHook(Op{Kind: OpClose, Name: f.name})
	return cmp.Or(err, f.f.Close()) // the file is closed even if the hook fails
}
