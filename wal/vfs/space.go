package vfs

import (
	"errors"
	"io/fs"
	"os"
)

// Space returns the size of the volume that holds a directory, and how much of it this process may still use, in bytes.
// Like [Lock] it reaches through wrappers. With an error both results are -1. The error Is errors.ErrUnsupported for a
// [Mem] without a capacity, for a foreign file system, for a volume that reports no size, and on systems other than
// Linux, macOS and FreeBSD.
func Space(fsys FS, dir string) (total, free int64, err error) {
	f, err := fsys.OpenFile(dir, os.O_RDONLY|flagLocate, 0)
	if l, ok := errors.AsType[*located](err); ok {
		return l.space(l.name)
	}
	if err == nil {
		_ = f.Close()
	}
	return unknownSpace(dir)
}

func unknownSpace(dir string) (total, free int64, err error) {
	return -1, -1, &fs.PathError{Op: "statfs", Path: dir, Err: errors.ErrUnsupported}
}
