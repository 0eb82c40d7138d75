package vfs

import (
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
	l, ok := locate(fsys, name)
	return ok && l.onOS && filepath.Clean(l.name) == filepath.Clean(name)
}
