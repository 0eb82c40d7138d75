package logdir

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/sendfile"
	"github.com/vivarium-go/vivarium/mq/internal/pack"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	// reserveFile holds reserveBytes of the disk, and gives them up in steps of reserveStep.
	reserveFile  = "reserve"
	reserveBytes = 8 << 20
	reserveStep  = 64 << 10
	// A disk stops being full when the reserve is whole and spareBytes more are free. That is checked every
	// spacePeriod.
	spareBytes  = 1 << 20
	spacePeriod = 500 * time.Millisecond
)

// ErrFull rejects records on a full disk. Clients get KAFKA_STORAGE_ERROR, and retry.
var ErrFull = errors.New("the disk is full")

// reserve holds back some disk space. A log needs free space even to shrink, for its manifest, and is poisoned without
// it. So an operation that finds the disk full gets a piece of the reserve and is retried. From then on the broker
// rejects clients' records, which would use up the reserve, until the reserve is whole again.
type reserve struct {
	log  *slog.Logger
	full atomic.Bool

	lock chan struct{} // held while the file changes
	file vfs.File
	size int64
}

func noSpace(err error) bool { return vfs.Exhausted(err) && !vfs.OutOfFiles(err) }

// openReserve creates or refills the reserve's file, as far as there is space. For a disk in memory it returns nil.
func openReserve(disk vfs.FS, name string, log *slog.Logger) (*reserve, error) {
	if vfs.InMemory(disk) {
		return nil, nil
	}
	file, err := disk.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	r := &reserve{log: log, lock: make(chan struct{}, 1), file: file}
	if r.size, err = file.Size(); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	if err := r.grow(reserveBytes); noSpace(err) {
		r.filled(err)
	}
	return r, nil
}

// grow writes random bytes, since a file system may compress zeros. It needs no sync: the system reserves the space at
// once.
func (r *reserve) grow(size int64) error {
	piece := make([]byte, reserveStep)
	for r.size < size {
		rand.Read(piece)
		n, err := r.file.WriteAt(piece, r.size)
		if r.size += int64(n); err != nil {
			return err
		}
	}
	return nil
}

// shrink truncates the reserve to size, and reports whether it became smaller.
func (r *reserve) shrink(size int64) bool {
	if size >= r.size || r.file.Truncate(size) != nil {
		return false
	}
	r.size = size
	return true
}

func (r *reserve) filled(err error) {
	if !r.full.Swap(true) {
		r.log.Error("the disk is full: records are refused until there is room", "err", err)
	}
}

// try runs an operation. While the disk is full, it gives up the reserve step by step, down to keep bytes, and retries.
func (r *reserve) try(keep int64, do func() error) error {
	err := do()
	if err == nil || !noSpace(err) {
		return err
	}
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	r.filled(err)
	for err = do(); noSpace(err) && r.shrink(max(r.size-reserveStep, keep)); {
		err = do()
	}
	return err
}

// WatchSpace notices when a full disk has free space again, and calls freeSpace until it has. It returns when ctx
// ends, and at once for a directory in memory.
func (d *Dir) WatchSpace(ctx context.Context, freeSpace func()) {
	r := d.reserve
	if r == nil {
		return
	}
	for tick := beat.New(spacePeriod); ; {
		select {
		case <-tick.C:
			tick.Again()
		case <-ctx.Done():
			return
		}
		if !r.full.Load() {
			continue
		}
		freeSpace()
		r.lock <- struct{}{}
		err := r.grow(reserveBytes + spareBytes)
		if r.shrink(reserveBytes); !noSpace(err) {
			r.full.Store(false)
			r.log.Info("the disk has room again")
		}
		<-r.lock
	}
}

// guard returns a view of the reserve's disk whose operations draw on it.
func (r *reserve) guard(disk vfs.FS) vfs.FS {
	if r == nil {
		return disk
	}
	return &reservedDisk{disk, r}
}

type reservedDisk struct {
	vfs.FS
	*reserve
}

func (d *reservedDisk) Boot() string { return vfs.Boot(d.FS) }

func (d *reservedDisk) MkdirAll(name string, perm fs.FileMode) error {
	return d.try(0, func() error { return d.FS.MkdirAll(name, perm) })
}

func (d *reservedDisk) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f := &reservedFile{disk: d, segment: strings.HasSuffix(name, ".seg"), journal: filepath.Base(filepath.Dir(name)) == pack.JournalDir}
	err := d.try(0, func() (err error) {
		f.File, err = d.FS.OpenFile(name, flag, perm)
		return err
	})
	if err != nil {
		return nil, err
	}
	return f, nil
}

// reservedFile is a file of a reservedDisk.
type reservedFile struct {
	vfs.File
	disk             *reservedDisk
	segment, journal bool
}

// SendfileSource implements sendfile.Source.
func (f *reservedFile) SendfileSource() *os.File { return sendfile.Of(f.File) }

// WriteAt lets small writes to segments use half of the reserve. Commits and markers are small, so groups can keep
// reading from a full disk.
func (f *reservedFile) WriteAt(p []byte, off int64) (n int, err error) {
	keep := int64(0)
	switch {
	case f.segment && (len(p) >= reserveStep || zeros(p)):
		keep = reserveBytes
	case f.segment && f.journal: // it holds the manifests of packed partitions too
		keep = reserveBytes / 4
	case f.segment:
		keep = reserveBytes / 2
	}
	err = f.disk.try(keep, func() (err error) {
		n, err = f.File.WriteAt(p, off)
		return err
	})
	return n, err
}

// zeros reports whether p is a log's preallocation, which the log can do without. No record begins with so many zeros.
func zeros(p []byte) bool { return len(p) >= 32 && [32]byte(p) == [32]byte{} }

func (f *reservedFile) DropCache() error {
	if d, ok := f.File.(vfs.CacheDropper); ok {
		return d.DropCache()
	}
	return errors.ErrUnsupported
}

func (f *reservedFile) Reserve(n int64) error {
	if r, ok := f.File.(vfs.Reserver); ok {
		return r.Reserve(n)
	}
	return errors.ErrUnsupported
}
