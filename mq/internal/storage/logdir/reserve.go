package logdir

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	// ReserveBytes is how much of the disk a directory holds back.
	ReserveBytes = 8 << 20
	// A disk stops being full when the reserve is refilled and spareBytes more are free, at two checks in a row. The
	// checks are spacePeriod apart, which lets a ZooKeeper server on the same disk refill its own reserve first.
	spareBytes  = 1 << 20
	spacePeriod = 500 * time.Millisecond
)

// ErrFull rejects records on a full disk. Clients get KAFKA_STORAGE_ERROR, and retry.
var ErrFull = errors.New("the disk is full")

// dirReserve is a file that holds back some disk space, so that a broker can get out of a full disk. Even to delete
// segments, a log must write its manifest, the list of its segments, and if that fails it refuses all further changes.
//
//  1. An operation finds the disk full. The reserve's file shrinks to make space, and the operation is retried.
//  2. noteFull sets full. The broker now rejects clients' records, which would use up the reserve.
//  3. WatchSpace tries to grow the file back, and clears full when it has succeeded.
type dirReserve struct {
	*reserve.Reserve
	log        *slog.Logger
	full       atomic.Bool
	becameFull chan struct{} // wakes WatchSpace
}

// openReserve creates or refills the reserve's file, as far as there is space.
func openReserve(disk vfs.FS, name string, log *slog.Logger) *dirReserve {
	r := &dirReserve{log: log, becameFull: make(chan struct{}, 1)}
	r.Reserve = reserve.Open(disk, name, r.noteFull)
	if err := r.Grow(ReserveBytes); reserve.NoSpace(err) {
		r.noteFull(err)
	}
	return r
}

func (r *dirReserve) noteFull(err error) {
	if !r.full.Swap(true) {
		r.log.Error("the disk is full: records are refused until there is free space", "err", err,
			"cure", "delete topics or records, lower their retention, or enlarge the disk")
		wake.Up(r.becameFull)
	}
}

// WatchSpace notices when a full disk has free space again, and calls freeSpace until it has. It returns when ctx
// ends.
func (d *Dir) WatchSpace(ctx context.Context, freeSpace func()) {
	r := d.reserve
	for {
		select {
		case <-r.becameFull:
		case <-ctx.Done():
			return
		}
		for passedInARow := 0; passedInARow < 2; {
			if retry.Sleep(ctx, beat.Next(spacePeriod/2, spacePeriod)) != nil {
				return
			}
			freeSpace()
			passedInARow++
			// Growing the reserve beyond its size tests for the spare bytes, which Shrink gives back.
			if reserve.NoSpace(r.Grow(ReserveBytes + spareBytes)) {
				passedInARow = 0
			}
			r.Shrink(ReserveBytes)
		}

		r.full.Store(false)
		r.log.Info("the disk has free space again")
	}
}

// MakeRoom gives up enough of the reserve for one append of so many bytes to a full disk, and reports whether it may
// be tried. A small append draws on the reserve by itself. Larger ones share a quarter of it, which leaves at least as
// much to offset commits and to the progress of queues.
func (d *Dir) MakeRoom(bytes int) bool {
	if bytes < reserve.Step {
		return true
	}
	left := d.reserve.Size() - int64(bytes) - reserve.Step // the step covers the index, and a file system's rounding
	if left < ReserveBytes*3/4 {
		return false
	}
	d.reserve.Shrink(left)
	return true
}

// guard returns a view of the reserve's disk whose operations draw on it.
func (r *dirReserve) guard(disk vfs.FS) vfs.FS { return r.Guard(disk, reserveToLeave) }

// reserveToLeave returns how much of the reserve must remain after an operation that writes so many bytes to a file on
// a full disk. The more the broker depends on the operation, the more it may use:
//
//	operation                              may use  reason
//	anything but a write to a segment      all      deleting data takes new manifests and other small files
//	small write to the journal's segments  3/4      small partitions keep all their files there, manifests too
//	small write to another segment         1/2      offset commits and markers let groups go on reading
//	large write to a segment               nothing  it would use up the reserve
func reserveToLeave(name string, bytes int) int64 {
	switch {
	case bytes == 0 || !reserve.IsSegment(name):
		return 0
	case bytes >= reserve.Step:
		return reserve.All
	case filepath.Base(filepath.Dir(name)) == packfs.JournalDir:
		return ReserveBytes / 4
	}
	return ReserveBytes / 2
}
