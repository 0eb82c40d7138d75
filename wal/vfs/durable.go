package vfs

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"github.com/vivarium-go/vivarium/internal/base/syserr"
)

// Systems differ in what makes a file's name durable: a sync of the directory, a sync of the file, or the rename itself
// (see NameSync). The functions in this file combine those operations so that they work on every system.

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
	f, err := createAnew(fsys, tmp)
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		_ = f.Close()
		return err
	}
	if err := cmp.Or(syncBeforeRename(f), f.Close()); err != nil {
		return err
	}
	return Rename(fsys, tmp, name)
}

// createAnew creates a temporary file, after removing any leftover of that name. The leftover must not be overwritten:
// after a crash during a rename, the final name may refer to the same file.
func createAnew(fsys FS, name string) (File, error) {
	const flag = os.O_RDWR | os.O_CREATE | os.O_EXCL
	f, err := fsys.OpenFile(name, flag, 0o600)
	if !errors.Is(err, fs.ErrExist) {
		return f, err
	}
	if err := fsys.Remove(name); err != nil {
		return nil, err
	}
	return fsys.OpenFile(name, flag, 0o600)
}

// syncBeforeRename makes sure that no crash keeps a later rename of a file, but loses its content. A file system that
// stores all changes in order needs no sync for that.
func syncBeforeRename(f File) error {
	if ordered, ok := f.(interface{ ChangesInOrder() bool }); ok && ordered.ChangesInOrder() {
		return nil
	}
	return f.Sync()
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
	if l, ok := locate(fsys, name); ok && !l.onOS {
		return l.model == NamesByDir
	}
	return runtime.GOOS != "windows"
}

func syncFile(fsys FS, name string) error {
	f, err := fsys.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return cmp.Or(f.Sync(), f.Close())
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
