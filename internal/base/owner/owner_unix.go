//go:build unix

// Package owner has what root makes belong to whom it is made for.
package owner

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Keep is for before data directories are made or changed. It returns what gives to
// their owners all that root has made there since: the server runs as another user, who
// could not open it. Directories of another disk than the operating system's, and
// names that are empty, have no owner.
func Keep(disk vfs.FS, dirs ...string) (give func() error) {
	var gifts []func() error
	for _, dir := range dirs {
		if os.Geteuid() != 0 || disk != vfs.OS || dir == "" {
			continue
		}
		top, owner := dir, ownerOf(dir)
		for up := filepath.Dir(top); owner == nil && up != top; up = filepath.Dir(up) {
			if owner = ownerOf(up); owner == nil {
				top = up // will be made, too
			}
		}
		if owner != nil && owner.Uid != 0 {
			gifts = append(gifts, func() error { return giveTo(owner, top) })
		}
	}
	return func() error {
		var errs []error
		for _, gift := range gifts {
			errs = append(errs, gift())
		}
		return errors.Join(errs...)
	}
}

func ownerOf(dir string) *syscall.Stat_t {
	info, err := os.Stat(dir)
	if err != nil {
		return nil
	}
	st, _ := info.Sys().(*syscall.Stat_t)
	return st
}

// giveTo gives an owner what is root's below a directory. The owner may write there
// already, so that nothing is taken for what its name says: a file with a second
// name, a link or a device is left alone.
func giveTo(owner *syscall.Stat_t, dir string) error {
	root, err := os.OpenRoot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer root.Close()
	var names []string
	err = fs.WalkDir(root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && (d.IsDir() || d.Type().IsRegular()) {
			names = append(names, name)
		}
		return err
	})
	for _, name := range slices.Backward(names) { // directories after what is in them
		err = errors.Join(err, giveOne(owner, root, name))
	}
	return err
}

func giveOne(owner *syscall.Stat_t, root *os.Root, name string) error {
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok || st.Uid != 0 || (!info.IsDir() && (!info.Mode().IsRegular() || st.Nlink != 1)) {
		return nil
	}
	return f.Chown(int(owner.Uid), int(owner.Gid))
}
