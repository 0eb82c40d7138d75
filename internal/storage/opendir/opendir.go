// Package opendir deals with data directories that every user may write to (S20), such as an emptyDir of Kubernetes or
// any directory on exFAT. Servers start there with a warning, and refuse files that another user may have planted. No
// mode is ever changed.
//
// The check runs at the start. It cannot stop a user who replaces a file later, hence the warning.
package opendir

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Kind says who may replace the files in a directory.
type Kind int

const (
	// Closed is a directory that is not world-writable, or is sticky. Directories in memory, and on systems other than
	// Unix, count as Closed too.
	Closed Kind = iota
	// Open is a world-writable directory on a volume that keeps owners and modes.
	Open
	// Modeless is a world-writable directory on a volume that shows all files as world-writable.
	Modeless
)

// KindOf returns the kind of dir, or the kind that it will have once it is created. fsys may be nil.
func KindOf(fsys vfs.FS, dir string) Kind {
	kind, _ := examine(fsys, dir)
	return kind
}

// examine returns the kind of dir. For an Open directory it also returns ourUID, the owner that the volume shows for
// this process's files. That may differ from the process's user id, since a file server may map users.
func examine(fsys vfs.FS, dir string) (_ Kind, ourUID int) {
	if dir == "" {
		return Closed, 0
	}
	onOS := vfs.Abs(fsys, ".") != "." // only the operating system's disk has a working directory
	if !onOS {
		return Closed, 0
	}
	info, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		// The directory will be created private, which has no effect on a volume without modes.
		if parent := filepath.Dir(dir); parent != dir && KindOf(fsys, parent) == Modeless {
			return Modeless, 0
		}
		return Closed, 0
	}
	if err != nil || !isOpen(info) {
		return Closed, 0
	}

	probed, err := probe(dir)
	if err != nil { // the disk may be full; Open is the safe guess, since Check skips the other kinds
		return Open, os.Geteuid()
	}
	if isOpen(probed) { // even a private file appears world-writable
		return Modeless, 0
	}
	ourUID, _ = ownerAndLinks(probed)
	return Open, ourUID
}

// probe returns how the volume shows a new private file. Tests replace it, since they cannot mount a volume.
var probe = func(dir string) (fs.FileInfo, error) {
	f, err := os.CreateTemp(dir, litter.ProbePrefix)
	if err != nil {
		return nil, err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	return f.Stat()
}

// Warn logs a warning unless dir is Closed. A broker's or server's directory gets no warning if the cluster's directory
// above it gets one.
func Warn(fsys vfs.FS, dir string, log *slog.Logger) {
	kind := KindOf(fsys, dir)
	if kind == Closed {
		return
	}
	if clusterdir.IsMember(filepath.Base(dir)) && KindOf(fsys, filepath.Dir(dir)) != Closed {
		return
	}

	cure := "chmod o-w " + escape.ShellWord(dir)
	if kind == Modeless {
		cure = "its volume keeps no modes: mount it for one user, or use another"
	}
	log.Warn("every user of this machine may write to the data directory, and so replace its files", "dir", dir, "cure", cure)
}

// Check returns an error if dir is Open, and a name for which isOurName returns true is a link or belongs to another
// user. If such a name is a world-writable directory, the same goes for all that it holds.
func Check(fsys vfs.FS, dir string, isOurName func(name string) bool) error {
	kind, ourUID := examine(fsys, dir)
	if kind != Open {
		return nil
	}
	return checkEntries(dir, isOurName, ourUID)
}

func checkEntries(dir string, isOurName func(name string) bool, ourUID int) error {
	names, err := vfs.OS.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, name := range litter.Without(names) {
		if !isOurName(name) {
			continue
		}
		if err := checkEntry(filepath.Join(dir, name), ourUID); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func checkEntry(path string, ourUID int) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}

	owner, links := ownerAndLinks(info)
	isHardLink := !info.IsDir() && links > 1
	switch {
	case info.Mode()&fs.ModeSymlink != 0 || isHardLink:
		return fmt.Errorf("%s is a link, in a directory that every user may write to: remove it or, if you trust it, run chmod o-w %s",
			escape.Brief(path), escape.ShellWord(filepath.Dir(path)))
	case owner != ourUID:
		return fmt.Errorf("%s belongs to user %d, in a directory that every user may write to: remove it or, if you trust it, run chown -R %d %s",
			escape.Brief(path), owner, ourUID, escape.ShellWord(path))
	case info.IsDir() && isOpen(info):
		return checkEntries(path, func(string) bool { return true }, ourUID)
	}
	return nil
}
