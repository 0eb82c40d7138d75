// Package reserve holds back disk space in a file, for a server or broker that must go on when the disk is full. A
// threshold of free space would not hold against other programs.
//
// The owner works through the file system that [Reserve.Guard] returns. An operation that finds the disk full gets a
// piece of the reserve and is retried. The owner learns of that, takes in less, and calls [Reserve.Grow] until the
// reserve is whole again. The package starts no goroutine.
package reserve

import (
	"crypto/rand"
	"errors"
	"os"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/sendfile"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	// FileName is the name of a reserve in its data directory.
	FileName = "reserve"
	// Step is the unit in which a reserve grows and is given up.
	Step = 64 << 10
)

// NoSpace reports whether err means that the disk is full.
func NoSpace(err error) bool { return vfs.Exhausted(err) && !vfs.OutOfFiles(err) }

// Reserve is a file that holds space. Its methods are safe for concurrent use.
type Reserve struct {
	disk   vfs.FS
	name   string
	onFull func(error)
	size   atomic.Int64

	lock chan struct{} // held while the file changes
	file vfs.File      // nil until there is one
}

// Open opens the reserve with the given name. If that fails, it is empty until Grow creates or opens it. onFull is
// called with the error of each operation that finds the disk full; it must not block.
func Open(disk vfs.FS, name string, onFull func(error)) *Reserve {
	r := &Reserve{disk: disk, name: name, onFull: onFull, lock: make(chan struct{}, 1)}
	_ = r.open(0)
	return r
}

func (r *Reserve) open(flag int) error {
	file, err := r.disk.OpenFile(r.name, os.O_RDWR|flag, 0o600)
	if err != nil {
		return err
	}
	size, err := file.Size()
	if err != nil {
		return errors.Join(err, file.Close())
	}
	r.file = file
	r.size.Store(size)
	return nil
}

// Close closes the file, which keeps its space for the next start.
func (r *Reserve) Close() error {
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	if r.file == nil {
		return nil
	}
	return r.file.Close()
}

// Size returns how many bytes the reserve holds. It does not wait for the disk.
func (r *Reserve) Size() int64 { return r.size.Load() }

// Grow makes the reserve hold at least size bytes. After an error it keeps what it got.
func (r *Reserve) Grow(size int64) error {
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	if r.file == nil {
		if err := r.open(os.O_CREATE); err != nil {
			return err
		}
	}

	if r.Size() >= size {
		return nil
	}
	if vfs.InMemory(r.disk) {
		return r.growInMemory(size)
	}
	allocated := allocate(r.osFile(size), r.Size(), size) // fallocate takes the space without writing, where it works
	if allocated {
		r.size.Store(size)
		return nil
	}

	// Random bytes, since a file system may compress zeros. They need no sync: the system reserves the space at once.
	piece := make([]byte, Step)
	for r.Size() < size {
		rand.Read(piece)
		n, err := r.file.WriteAt(piece[:min(Step, size-r.Size())], r.Size())
		r.size.Add(int64(n))
		if err != nil {
			return err
		}
	}
	return nil
}

// injectedFile is a file of vfs.Inject, a wrapper for injecting faults that the servers of an ensemble in one process
// use. fallocate needs the real file inside the wrapper.
type injectedFile interface {
	UnwrapForWrite(off int64, n int) (vfs.File, error)
}

// osFile returns the operating system's file in which the reserve may be allocated up to size, or nil.
func (r *Reserve) osFile(size int64) *os.File {
	injected, ok := r.file.(injectedFile)
	if !ok {
		return sendfile.Of(r.file)
	}
	file, err := injected.UnwrapForWrite(r.Size(), int(size-r.Size()))
	if err != nil {
		return nil // smaller writes may still succeed
	}
	return sendfile.Of(file)
}

// growInMemory only lengthens the file, which counts against an in-memory disk's capacity without using memory.
func (r *Reserve) growInMemory(size int64) error {
	if err := r.file.Truncate(size); err != nil {
		// Take as much as still fits.
		for r.Size()+Step < size {
			if r.file.Truncate(r.Size()+Step) != nil {
				break
			}
			r.size.Add(Step)
		}
		return err
	}
	r.size.Store(size)
	return r.file.Sync()
}

// Shrink gives back what the reserve holds beyond size.
func (r *Reserve) Shrink(size int64) {
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	r.shrinkLocked(size)
}

// shrinkLocked reports whether the reserve has become smaller.
func (r *Reserve) shrinkLocked(size int64) bool {
	if size >= r.Size() || r.file.Truncate(size) != nil {
		return false
	}
	r.size.Store(size)
	return true
}

// retry repeats do, a write of the given size that has failed with err. While the disk is full, it shrinks the reserve
// step by step, down to keep bytes.
func (r *Reserve) retry(err error, bytes int, keep int64, do func() error) error {
	if !NoSpace(err) {
		return err
	}
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	r.onFull(err)

	step := max(Step, int64(bytes))
	for {
		err = do() // before shrinking, since another operation may have freed enough meanwhile
		if !NoSpace(err) {
			return err
		}
		freed := r.shrinkLocked(max(r.Size()-step, keep))
		if !freed {
			return err
		}
	}
}
