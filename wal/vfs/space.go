package vfs

import (
	"errors"
	"io/fs"
)

// volumeBytesMax caps the results of Space, because elastic file systems claim 8 EiB, which overflows an int64.
const volumeBytesMax = 1 << 62

// Space returns the size of the volume that holds a directory, and how much of it this process may still use, in bytes.
// Like [Lock] it reaches through wrappers. With an error both results are -1. The error matches errors.ErrUnsupported
// for a [Mem] without a capacity, for a foreign file system, for a volume that reports no size, and on systems other
// than Linux, macOS, FreeBSD and Windows.
func Space(fsys FS, dir string) (total, free int64, err error) {
	if l, ok := locate(fsys, dir); ok {
		return l.space(l.name)
	}
	return unknownSpace(dir)
}

func unknownSpace(dir string) (total, free int64, err error) {
	return -1, -1, &fs.PathError{Op: "statfs", Path: dir, Err: errors.ErrUnsupported}
}
