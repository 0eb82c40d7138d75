// Package sweep deletes directories of ours, and spares what other programs or people have put there.
package sweep

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Dir removes the files in dir for whose names own returns true, and the litter: files such as .DS_Store, which systems
// create by themselves. It then removes dir, unless something is left there. A missing dir is no error. The caller
// syncs the directory above.
func Dir(fsys vfs.FS, dir string, own func(name string) bool) error {
	names, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return remove(fsys, dir) // an overlay such as packfs may still keep track of it
	}
	if err != nil {
		return err
	}

	empty := true
	for _, name := range names {
		path := filepath.Join(dir, name)
		if own(name) {
			if err := remove(fsys, path); err != nil {
				return err
			}
			continue
		}
		// Litter stays too if it is in use, or is a directory with files.
		removed := litter.Is(name) && remove(fsys, path) == nil
		empty = empty && removed
	}

	if !empty {
		return vfs.SyncDir(fsys, dir)
	}
	return remove(fsys, dir)
}

func remove(fsys vfs.FS, name string) error {
	if err := fsys.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// LogFile reports whether package wal may have made a file of this name.
func LogFile(name string) bool {
	name = WithoutTemp(name)
	number, kind, _ := strings.Cut(name, ".")
	if kind == "seg" || kind == "idx" {
		return len(number) == 8 && strings.Trim(number, "0123456789abcdef") == ""
	}
	return name == "MANIFEST" || name == "LOCK"
}

// WithoutTemp strips the suffixes that package vfs gives to a file while it writes or removes it.
func WithoutTemp(name string) string {
	for strings.HasSuffix(name, ".tmp") {
		name = strings.TrimSuffix(name, ".tmp")
	}
	return name
}
