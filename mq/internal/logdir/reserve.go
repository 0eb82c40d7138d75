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
	// roomBytes must be free besides for a disk not to be full any more. The broker looks every roomPeriod.
	roomBytes  = 1 << 20
	roomPeriod = 500 * time.Millisecond
)

// ErrFull refuses records. Clients see KAFKA_STORAGE_ERROR, and try again.
var ErrFull = errors.New("the disk is full")

// reserve keeps some room of a disk back. A log needs room even to become smaller, for its manifest, and is poisoned
// without it. So an operation that finds the disk full gets a piece of the reserve and is tried again. From then on the broker refuses
// clients' records, which would use the reserve up, until it is whole again.
type reserve struct {
	log  *slog.Logger
	full atomic.Bool

	lock chan struct{} // held while the file changes
	file vfs.File
	size int64
}

func noRoom(err error) bool { return vfs.Exhausted(err) && !vfs.OutOfFiles(err) }

// openReserve puts a reserve into the file of a name, as far as there is room for it. A disk in memory gets none: nil.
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
	if err := r.grow(reserveBytes); noRoom(err) {
		r.filled(err)
	}
	return r, nil
}

// grow writes random bytes, since a file system may compress zeros. They need no sync: the system sets their room aside at once.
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

// shrink reports whether it has made the reserve smaller, down to size.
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

// try does an operation, if need be with what the reserve has beyond keep bytes.
func (r *reserve) try(keep int64, do func() error) error {
	err := do()
	if err == nil || !noRoom(err) {
		return err
	}
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	r.filled(err)
	for err = do(); noRoom(err) && r.shrink(max(r.size-reserveStep, keep)); {
		err = do()
	}
	return err
}

// WatchSpace notices when a full disk has free space again, and calls makeRoom until it has. It returns when ctx
// ends, and at once for a directory in memory.
func (d *Dir) WatchSpace(ctx context.Context, makeRoom func()) {
	r := d.reserve
	if r == nil {
		return
	}
	for tick := beat.New(roomPeriod); ; {
		select {
		case <-tick.C:
			tick.Again()
		case <-ctx.Done():
			return
		}
		if !r.full.Load() {
			continue
		}
		makeRoom()
		r.lock <- struct{}{}
		err := r.grow(reserveBytes + roomBytes)
		if r.shrink(reserveBytes); !noRoom(err) {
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

// WriteAt lets small writes to segments have half of the reserve: with commits and markers, groups go on reading from a full disk.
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

// zeros reports whether p is what a log writes ahead of its records, and can do without. No record begins so.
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
