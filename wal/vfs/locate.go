package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// Lock, Space, Abs and SyncName need more of a file system than the interface FS offers. They cannot use a type
// assertion, because a wrapper that embeds an FS inherits no other methods. So they call OpenFile with a special flag,
// which wrappers pass on, and OS or Mem responds with an error that describes the file system.

// flagLocate makes the OpenFile of OS and Mem open nothing and return a *located. No flag of package os has this bit,
// and to a foreign FS the call is a harmless open for reading.
const flagLocate = 1 << 27

// located describes the file system behind any wrappers, and gives a file's name there. It is passed as an error
// because a wrapper would hide a File inside a File of its own.
type located struct {
	lock  func(name string, shared bool) (io.Closer, error)
	space func(dir string) (total, free int64, err error)
	name  string
	onOS  bool
	model NameSync // of a Mem
}

func (l *located) Error() string { return "vfs: located " + l.name + " for a lock" }

// locate finds the file system that holds a name. It returns false unless fsys is or wraps OS or a Mem.
func locate(fsys FS, name string) (*located, bool) {
	f, err := fsys.OpenFile(name, os.O_RDONLY|flagLocate, 0)
	if err != nil {
		return errors.AsType[*located](err)
	}
	_ = f.Close() // a foreign file system has ignored the flag
	return nil, false
}

// ErrLocked is returned by Lock and LockShared when a conflicting lock is held.
var ErrLocked = errors.New("locked by another holder")

// lockedError returns the error about a held lock. holder, which may be empty, follows the text of ErrLocked.
func lockedError(name, holder string) error {
	const cure = "stop the process or close the instance that holds it, or use another directory; do not delete the file"
	return &fs.PathError{Op: "lock", Path: name, Err: fmt.Errorf("%w%s: %s", ErrLocked, holder, cure)}
}

// Lock takes an exclusive lock named by a file, which it creates. It fails with an error that matches ErrLocked when
// this or another process holds the lock. The lock ends with Close, with the process, and on Mem with a crash. On a
// file system that neither is nor wraps one of this package, the error matches errors.ErrUnsupported.
//
// A file named "lock", in upper or lower case, locks its directory, so the lock holds even if the file is deleted.
func Lock(fsys FS, name string) (io.Closer, error) { return lock(fsys, name, false) }

// LockShared takes a shared lock, which conflicts only with an exclusive one. It creates nothing: for a missing file it
// returns an error that matches fs.ErrNotExist.
func LockShared(fsys FS, name string) (io.Closer, error) { return lock(fsys, name, true) }

func lock(fsys FS, name string, shared bool) (io.Closer, error) {
	if l, ok := locate(fsys, name); ok {
		return l.lock(l.name, shared)
	}
	return nil, &fs.PathError{Op: "lock", Path: name, Err: errors.ErrUnsupported}
}
