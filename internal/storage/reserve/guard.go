package reserve

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/sendfile"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A Reserve is a file that holds disk space back for emergencies. This file wraps a file system so that an operation
// which finds the disk full shrinks the reserve and is retried.

// All is what a Policy returns for an operation that must leave the whole reserve untouched.
const All = math.MaxInt64

// Policy returns how much of the reserve an operation on the named file must leave. bytes is the length of a write, and
// 0 for other operations.
type Policy func(name string, bytes int) (keep int64)

// Guard returns a view of the reserve's disk whose operations draw on the reserve. A log's preallocation never does.
func (r *Reserve) Guard(disk vfs.FS, policy Policy) vfs.FS { return &guardedDisk{disk, r, policy} }

type guardedDisk struct {
	vfs.FS
	reserve *Reserve
	policy  Policy
}

var (
	_ vfs.Booter                   = (*guardedDisk)(nil)
	_ interface{ Unwrap() vfs.FS } = (*guardedDisk)(nil)
)

// Unwrap lets vfs.InMemory see the disk.
func (d *guardedDisk) Unwrap() vfs.FS { return d.FS }

func (d *guardedDisk) Boot() string { return vfs.Boot(d.FS) }

// try runs an operation that writes no file's contents.
func (d *guardedDisk) try(name string, do func() error) error {
	if err := do(); err != nil {
		return d.reserve.retry(err, 0, d.policy(name, 0), do)
	}
	return nil
}

func (d *guardedDisk) MkdirAll(name string, perm fs.FileMode) error {
	return d.try(name, func() error { return d.FS.MkdirAll(name, perm) })
}

func (d *guardedDisk) Rename(oldName, newName string) error {
	return d.try(newName, func() error { return d.FS.Rename(oldName, newName) })
}

func (d *guardedDisk) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f := &guardedFile{disk: d, name: name}
	err := d.try(name, func() (err error) {
		f.File, err = d.FS.OpenFile(name, flag, perm)
		return err
	})
	if err != nil {
		return nil, err
	}
	return f, nil
}

// guardedFile is a file of a guardedDisk.
type guardedFile struct {
	vfs.File
	disk *guardedDisk
	name string
}

var (
	_ vfs.CacheDropper = (*guardedFile)(nil)
	_ vfs.Reserver     = (*guardedFile)(nil)
	_ sendfile.Source  = (*guardedFile)(nil)
)

// SendfileSource implements sendfile.Source.
func (f *guardedFile) SendfileSource() *os.File { return sendfile.Of(f.File) }

func (f *guardedFile) WriteAt(p []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(p, off)
	if err == nil {
		return n, nil
	}
	keep := f.disk.policy(f.name, len(p))
	if IsSegment(f.name) && isPreallocation(p) {
		keep = All
	}
	err = f.disk.reserve.retry(err, len(p), keep, func() (err error) {
		n, err = f.File.WriteAt(p, off)
		return err
	})
	return n, err
}

// IsSegment reports whether name is that of a log's segment.
func IsSegment(name string) bool { return strings.HasSuffix(name, ".seg") }

// isPreallocation reports whether p is a log's preallocation, which the log can do without. No record begins with so
// many zeros.
func isPreallocation(p []byte) bool { return len(p) >= 32 && [32]byte(p) == [32]byte{} }

func (f *guardedFile) DropCache() error {
	if d, ok := f.File.(vfs.CacheDropper); ok {
		return d.DropCache()
	}
	return errors.ErrUnsupported
}

func (f *guardedFile) Reserve(n int64) error {
	if r, ok := f.File.(vfs.Reserver); ok {
		return r.Reserve(n)
	}
	return errors.ErrUnsupported
}
