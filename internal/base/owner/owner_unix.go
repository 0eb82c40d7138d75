//go:build unix

// Package owner gives files that root creates in a data directory to that directory's owner, so that the server can
// open them.
package owner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Keep records the owners of data directories; call it before creating or changing them. The returned function
// transfers root's files in each directory to that owner. Keep does nothing unless the process runs as root and disk is
// vfs.OS. It skips empty names.
func Keep(disk vfs.FS, dirs ...string) (give func() error) {
	var transfers []func() error
	for _, dir := range dirs {
		if os.Geteuid() != 0 || disk != vfs.OS || dir == "" {
			continue
		}
		owner, existing, top := inheritedOwner(dir)
		if owner != nil && owner.Uid != 0 {
			transfers = append(transfers, func() error { return giveTo(owner, existing, top) })
		}
	}

	return func() error {
		var errs []error
		for _, transfer := range transfers {
			errs = append(errs, transfer())
		}
		return errors.Join(errs...)
	}
}

// inheritedOwner returns the owner of existing, which is dir or, if dir is missing, its nearest ancestor that exists.
// top is where the transfer begins within existing: ".", or the child that will be created with dir.
func inheritedOwner(dir string) (owner *syscall.Stat_t, existing, top string) {
	existing, top = filepath.Clean(dir), "."
	for ownerOf(existing) == nil && filepath.Dir(existing) != existing {
		existing, top = filepath.Dir(existing), filepath.Base(existing)
	}
	return ownerOf(existing), existing, top
}

func ownerOf(dir string) *syscall.Stat_t {
	info, err := os.Stat(dir)
	if err != nil {
		return nil
	}
	st, _ := info.Sys().(*syscall.Stat_t)
	return st
}

// giveTo transfers root's files at and below top in dir to owner. The owner can already write there, and could plant
// links to other files of root's, even in dir's place. So hard links, symbolic links and devices are left alone.
func giveTo(owner *syscall.Stat_t, dir, top string) error {
	root, err := os.OpenRoot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer root.Close()

	info, err := root.Stat(".")
	if err != nil {
		return err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Uid != owner.Uid {
		return fmt.Errorf("%s no longer belongs to user %d", dir, owner.Uid)
	}
	if _, err := root.Lstat(top); errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	var names []string
	err = fs.WalkDir(root.FS(), top, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && litter.Is(filepath.Base(name)) { // lost+found stays root's, and a snapshot is read-only
			return fs.SkipDir
		}
		if d.IsDir() || d.Type().IsRegular() {
			names = append(names, name)
		}
		return nil
	})

	for _, name := range slices.Backward(names) { // directories after what is in them
		err = errors.Join(err, giveOne(owner, root, name))
	}
	return err
}

// giveOne transfers one file or directory, if it is root's. The owner may have replaced it since the walk. So giveOne
// checks the opened file and not the name, and opens with O_NONBLOCK in case it is now a FIFO.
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
	plainFile := ok && info.Mode().IsRegular() && st.Nlink == 1
	transferable := info.IsDir() || plainFile
	if !ok || st.Uid != 0 || !transferable {
		return nil
	}
	return f.Chown(int(owner.Uid), int(owner.Gid))
}
