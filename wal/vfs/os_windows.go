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

	"github.com/vivarium-go/vivarium/internal/base/syserr"
)

// openFlags is added to the flags with which a file is opened. Windows needs none.
const openFlags = 0

// syncData is os.File.Sync, which on Windows is FlushFileBuffers.
func syncData(f *os.File) error { return f.Sync() }

// dropCache fails: there is no call for it.
func dropCache(f *os.File) error {
	return &fs.PathError{Op: "drop cache", Path: f.Name(), Err: errors.ErrUnsupported}
}

var moveFileEx = syscall.NewLazyDLL("kernel32.dll").NewProc("MoveFileExW")

// rename is like os.Rename, but returns only when the rename is on the disk. Windows cannot replace an open file, so
// rename retries briefly in that case.
func rename(oldName, newName string) error {
	return retryBusy(syserr.InUse.Has, func() error { return moveFile(oldName, newName) })
}

func moveFile(oldName, newName string) error {
	const replaceExisting, writeThrough = 0x1, 0x8
	from, err := longPath(oldName)
	to, toErr := longPath(newName)
	if err := errors.Join(err, toErr); err != nil {
		return &os.LinkError{Op: "rename", Old: oldName, New: newName, Err: err}
	}
	ok, _, errno := moveFileEx.Call(uintptr(unsafe.Pointer(from)), uintptr(unsafe.Pointer(to)), replaceExisting|writeThrough)
	if ok == 0 {
		return &os.LinkError{Op: "rename", Old: oldName, New: newName, Err: errno}
	}
	return nil
}

// longPath encodes a path of any length for a system call that package os does not make.
func longPath(name string) (*uint16, error) {
	abs, err := extendedPath(name)
	if err != nil {
		return nil, err
	}
	return syscall.UTF16PtrFromString(abs)
}

// extendedPath makes a path absolute. From 248 characters on it adds the prefix \\?\, which older systems require.
func extendedPath(name string) (string, error) {
	abs, err := filepath.Abs(name)
	if err != nil || len(abs) < 248 {
		return abs, err
	}
	share, isUNC := strings.CutPrefix(abs, `\\`)
	if !isUNC {
		return `\\?\` + abs, nil
	}
	if isDevicePath := share[0] == '?' || share[0] == '.'; isDevicePath {
		return abs, nil
	}
	return `\\?\UNC\` + share, nil
}

// syncDir only checks that the directory exists, because Windows has no call to sync one. Renames are written through,
// and FlushFileBuffers covers a file's metadata, including its name.
func syncDir(name string) error {
	info, err := os.Stat(name)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return &fs.PathError{Op: "sync", Path: name, Err: syscall.ENOTDIR}
	}
	return nil
}

// lockFile opens the file without sharing, or shared with readers only. As with LockFileEx, the system keeps others out
// until the process ends. Unlike LockFileEx, this also keeps the file from being removed.
func lockFile(name string, shared bool) (io.Closer, error) {
	access := uint32(syscall.GENERIC_READ | syscall.GENERIC_WRITE)
	share := uint32(0)
	create := uint32(syscall.OPEN_ALWAYS)
	if shared {
		access = syscall.GENERIC_READ
		share = syscall.FILE_SHARE_READ
		create = syscall.OPEN_EXISTING
	}
	p, err := longPath(name)
	if err != nil {
		return nil, &fs.PathError{Op: "lock", Path: name, Err: err}
	}

	h, err := syscall.CreateFile(p, access, share, nil, create, syscall.FILE_ATTRIBUTE_NORMAL, 0)
	if err != nil {
		const sharingViolation = syscall.Errno(32)
		if err == sharingViolation {
			return nil, lockedError(name, "")
		}
		return nil, &fs.PathError{Op: "lock", Path: name, Err: err}
	}
	return os.NewFile(uintptr(h), name), nil
}

// sysOpen is how this system opens a file.
var sysOpen = os.OpenFile
