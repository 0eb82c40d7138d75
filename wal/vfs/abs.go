package vfs

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
)

// Abs returns a name that keeps its meaning on fsys when the process changes its working directory. That is the
// absolute path on [OS], and on a wrapper that passes names to OS unchanged. On any other file system it is name
// itself. A nil fsys means OS, and an empty name stays empty.
func Abs(fsys FS, name string) string {
	if name == "" || filepath.IsAbs(name) || InMemory(fsys) {
		return name
	}
	if !reachesOS(fsys, name) {
		return name
	}

	absolute := abspath.Of(name)
	if !reachesOS(fsys, absolute) {
		return name
	}
	return absolute
}

// reachesOS reports whether fsys passes a name to OS unchanged.
func reachesOS(fsys FS, name string) bool {
	if fsys == nil {
		return true
	}
	f, err := fsys.OpenFile(name, os.O_RDONLY|flagLocate, 0)
	if err == nil {
		_ = f.Close()
		return false
	}
	l, ok := errors.AsType[*located](err)
	return ok && l.onOS && filepath.Clean(l.name) == filepath.Clean(name)
}
