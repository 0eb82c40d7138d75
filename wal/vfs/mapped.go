package vfs

import "io/fs"

// Mapped is [OS] for a log that appends many small records one at a time and seldom
// syncs. On Linux it copies such writes into a shared mapping of the file, which
// spares each a system call. On other systems it behaves as OS.
//
// The files and the promises are the same: a write that has returned survives the
// death of the process, Sync makes it durable, and a failed write returns an error.
// The price is paid when the disk stands still or the file system is frozen. The Go
// runtime cannot interrupt a goroutine that waits in a page fault, so the next garbage
// collection stops the whole process until the disk answers. With OS only the writer
// waits.
//
// Deprecated: A stalled disk can stop the whole process. Use [OS], and append several records in one call.
var Mapped FS = mappedFS{}

type mappedFS struct{ osFS }

func (mappedFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	f, err := osFS{}.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return mapWrites(f.(osFile)), nil
}
