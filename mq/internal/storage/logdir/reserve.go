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

// dirReserve holds back some disk space. Even to shrink, a log must write its manifest, the list of its segments. If
// that fails, the log refuses all further changes. Once an operation has found the disk full, the broker rejects
// clients' records, which would use up the reserve, until the reserve is whole again.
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
		for passed := 0; passed < 2; {
			if retry.Sleep(ctx, beat.Next(spacePeriod/2, spacePeriod)) != nil {
				return
			}
			freeSpace()
			passed++
			// Growing the reserve beyond its size tests for the spare bytes, which Shrink gives back.
			if reserve.NoSpace(r.Grow(ReserveBytes + spareBytes)) {
				passed = 0
			}
			r.Shrink(ReserveBytes)
		}

		r.full.Store(false)
		r.log.Info("the disk has free space again")
	}
}

// guard returns a view of the reserve's disk whose operations draw on it.
func (r *dirReserve) guard(disk vfs.FS) vfs.FS { return r.Guard(disk, reserveToLeave) }

// reserveToLeave returns how much of the reserve a write must leave. Small writes to segments may use half of it.
// Offset commits and markers are small, so groups can keep reading from a full disk.
func reserveToLeave(name string, bytes int) int64 {
	switch {
	case bytes == 0 || !reserve.IsSegment(name):
		return 0
	case bytes >= reserve.Step:
		return reserve.All // a large write gets nothing from the reserve
	case filepath.Base(filepath.Dir(name)) == packfs.JournalDir: // a log that many partitions share, for their manifests too
		return ReserveBytes / 4
	}
	return ReserveBytes / 2
}
