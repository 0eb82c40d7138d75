package vfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"unsafe"
)

const openFlags = 0

// syncData is os.File.Sync, which on Windows is FlushFileBuffers.
func syncData(f *os.File) error { return f.Sync() }

// dropCache fails: there is no call for it.
func dropCache(f *os.File) error {
	return &fs.PathError{Op: "drop cache", Path: f.Name(), Err: errors.ErrUnsupported}
}

// checkDir does nothing: who may write is not in a file's mode.
func checkDir(string) error { return nil }

var moveFileEx = syscall.NewLazyDLL("kernel32.dll").NewProc("MoveFileExW")

// rename is os.Rename, but returns when the file has been moved on the disk. Nobody may
// have the file open that it replaces; it waits a little for those who do.
func rename(oldName, newName string) error {
	return patiently(inUse, func() error { return moveFile(oldName, newName) })
}

func moveFile(oldName, newName string) error {
	const replaceExisting, writeThrough = 0x1, 0x8
	from, err := longPath(oldName)
	to, toErr := longPath(newName)
	if err = errors.Join(err, toErr); err == nil {
		ok, _, errno := moveFileEx.Call(uintptr(unsafe.Pointer(from)), uintptr(unsafe.Pointer(to)), replaceExisting|writeThrough)
		if ok != 0 {
			return nil
		}
		err = errno
	}
	return &os.LinkError{Op: "rename", Old: oldName, New: newName, Err: err}
}

// longPath encodes a path for a system call that package os does not make. From 248
// characters on, older systems take only the extended form.
func longPath(name string) (*uint16, error) {
	abs, err := filepath.Abs(name)
	if err != nil {
		return nil, err
	}
	switch share, ok := strings.CutPrefix(abs, `\\`); {
	case len(abs) < 248 || ok && (share[0] == '?' || share[0] == '.'):
	case ok:
		abs = `\\?\UNC\` + share
	default:
		abs = `\\?\` + abs
	}
	return syscall.UTF16PtrFromString(abs)
}

// syncDir looks whether there is such a directory, no more: there is no call that
// waits for the names in one. Renames are written through, and FlushFileBuffers is
// for a file's metadata too, of which its name is part.
func syncDir(name string) error {
	info, err := os.Stat(name)
	if err == nil && !info.IsDir() {
		err = &fs.PathError{Op: "sync", Path: name, Err: syscall.ENOTDIR}
	}
	return err
}

// lockFile opens the file without sharing, or sharing it with readers only: the
// system keeps the others out, and lets them in when the process ends, as with
// LockFileEx, but for the name too, which thus cannot be removed meanwhile.
func lockFile(name string, shared bool) (io.Closer, error) {
	access, share, create := uint32(syscall.GENERIC_READ|syscall.GENERIC_WRITE), uint32(0), uint32(syscall.OPEN_ALWAYS)
	if shared {
		access, share, create = syscall.GENERIC_READ, syscall.FILE_SHARE_READ, syscall.OPEN_EXISTING
	}
	p, err := longPath(name)
	if err != nil {
		return nil, &fs.PathError{Op: "lock", Path: name, Err: err}
	}
	h, err := syscall.CreateFile(p, access, share, nil, create, syscall.FILE_ATTRIBUTE_NORMAL, 0)
	if err != nil {
		const sharingViolation = syscall.Errno(32)
		if err == sharingViolation {
			err = ErrLocked
		}
		return nil, &fs.PathError{Op: "lock", Path: name, Err: err}
	}
	return os.NewFile(uintptr(h), name), nil
}

var sysOpen = os.OpenFile
