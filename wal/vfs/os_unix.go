//go:build unix

package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

const openFlags = syscall.O_NOFOLLOW

// sysOpen is like os.OpenFile, without the five system calls that os spends on learning that a file cannot be polled.
func sysOpen(name string, flag int, perm fs.FileMode) (*os.File, error) {
	for {
		fd, err := syscall.Open(name, flag|syscall.O_CLOEXEC, uint32(perm.Perm()))
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		}
		if err != syscall.EINTR {
			return nil, &fs.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

func rename(oldName, newName string) error { return os.Rename(oldName, newName) }

func syncDir(name string) error {
	d, err := openFile(name, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}

// lockFile takes a flock on a file, which ends with the process. If the file stands for its directory, lockFile first
// takes one on the directory, which outlasts a deletion of the file. Earlier releases know only the lock on the file.
func lockFile(name string, shared bool) (io.Closer, error) {
	flag, how := os.O_RDWR|os.O_CREATE, syscall.LOCK_EX
	if shared {
		flag, how = os.O_RDONLY, syscall.LOCK_SH
	}

	held := new(flocks)
	if strings.EqualFold(filepath.Base(name), "lock") {
		// Other errors are ignored: a directory may be unreadable, or on a file system that locks only files.
		_, err := held.take(filepath.Dir(name), os.O_RDONLY|syscall.O_DIRECTORY, how)
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, lockedError(name, holderOf(name))
		}
		if OutOfFiles(err) {
			return nil, err
		}
	}

	f, err := held.take(name, flag|openFlags, how)
	if err != nil {
		_ = held.Close() // nothing was written
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, lockedError(name, holderOf(name))
		}
		return nil, err
	}
	if !shared && f.Truncate(0) == nil {
		_, _ = f.WriteAt(fmt.Appendf(nil, "%d", os.Getpid()), 0) // only for holderOf
	}
	return held, nil
}

// holderOf names the process that a lock's file names, or returns "" if it names none.
func holderOf(name string) string {
	pid, _ := ReadFile(OS, name, 20)
	if len(pid) == 0 {
		return ""
	}
	return fmt.Sprintf(" (pid %q)", pid)
}

// flocks is the open files that make up one lock.
type flocks struct{ files []*os.File }

// take opens a file or a directory, and locks it without waiting.
func (l *flocks) take(name string, flag, how int) (*os.File, error) {
	f, err := openFile(name, flag, 0o600)
	if err != nil {
		return nil, err
	}
	if err := flock(f, how); err != nil {
		f.Close()
		return nil, &fs.PathError{Op: "lock", Path: name, Err: err}
	}
	l.files = append(l.files, f)
	return f, nil
}

// Close unlocks the files before it closes them. Closing alone would leave them locked while a child process shares
// their descriptors, as each child does between fork and exec.
func (l *flocks) Close() (err error) {
	for _, f := range slices.Backward(l.files) {
		_ = flock(f, syscall.LOCK_UN) // if that fails, the lock ends with the last descriptor
		err = errors.Join(err, f.Close())
	}
	return err
}

func flock(f *os.File, how int) error {
	for {
		err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB)
		if err != syscall.EINTR {
			return err
		}
	}
}
