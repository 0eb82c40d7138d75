package partition

import (
	"errors"
	"io/fs"
	"iter"
	"math"
	"path/filepath"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Remnant reads the whole batches of a damaged partition that nobody has open. It changes nothing. Reading forward is
// cheap; a step back begins at the first batch again. It is for one goroutine at a time.
type Remnant struct {
	fs  vfs.FS
	dir string

	next func() (wal.Record, error, bool) // nil before the first batch is read
	stop func()
	// head is the batch at the position, and raw its bytes: nil at the end. before is the whole batch before it.
	head, before batch.Header
	raw          []byte
	stepped      bool // before is set
}

// OpenRemnant returns the remnant in a partition's directory. A directory without a log has no batches.
func OpenRemnant(fsys vfs.FS, dir string) *Remnant {
	return &Remnant{fs: fsys, dir: filepath.Join(dir, logDir)}
}

// Close closes the file that is being read. A later call begins anew.
func (r *Remnant) Close() {
	if r.stop != nil {
		r.stop()
	}
	*r = Remnant{fs: r.fs, dir: r.dir}
}

var errStopped = errors.New("the reader has stopped")

func (r *Remnant) records(yield func(wal.Record, error) bool) {
	_, err := wal.Salvage(r.fs, r.dir, func(rec wal.Record) error {
		if !yield(rec, nil) {
			return errStopped
		}
		return nil
	}, nil)
	if err != nil && !errors.Is(err, errStopped) && !errors.Is(err, fs.ErrNotExist) {
		yield(wal.Record{}, err)
	}
}

// step moves to the next whole batch.
func (r *Remnant) step() error {
	for r.before, r.stepped, r.raw = r.head, r.raw != nil, nil; ; {
		rec, err, ok := r.next()
		if err != nil {
			r.Close()
		}
		if err != nil || !ok {
			return err
		}
		if h, err := recordHeader(rec); err == nil {
			r.head, r.raw = h, rec.Payload
			return nil
		}
	}
}

// Skip moves towards the first batch that ends above an offset, or the end, and reports whether it has got there within
// about bytesMax.
func (r *Remnant) Skip(offset, bytesMax int64) (there bool, err error) {
	if r.next != nil && r.stepped && r.before.NextOffset() > offset {
		r.Close()
	}
	if r.next == nil {
		r.next, r.stop = iter.Pull2(r.records)
		err = r.step()
	}
	for err == nil && r.raw != nil && r.head.NextOffset() <= offset {
		bytesMax -= int64(len(r.raw))
		if bytesMax < 0 {
			return false, r.step()
		}
		err = r.step()
	}
	return err == nil, err
}

// Read is like Partition.Read, but passes over the batches that are lost. It includes a batch that reaches beyond upTo,
// because a Lack may end at one record of a batch.
func (r *Remnant) Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error) {
	_, err := r.Skip(from, math.MaxInt64)
	for start := len(dst); err == nil && r.raw != nil && r.head.BaseOffset < upTo && len(dst)-start < maxBytes; err = r.step() {
		dst = append(dst, r.raw...)
	}
	return dst, err
}

// Continuation returns about maxBytes of the batches that provably continue a log which ends at end with a batch of
// lastEpoch, or is empty if that is -1. Two logs that have a batch of one epoch at one offset are equal below it, so
// either the first batch or the one before it must be of lastEpoch.
//
// It stops at a gap, and at a batch that compaction has thinned: tombstones may be missing there, whose keys the other
// log still has.
func (r *Remnant) Continuation(end int64, lastEpoch int32, maxBytes int) (records []byte, err error) {
	if _, err = r.Skip(end, math.MaxInt64); err != nil || r.raw == nil {
		return nil, err
	}
	joins := r.stepped && r.before.NextOffset() == end && r.before.LeaderEpoch == lastEpoch
	if lastEpoch >= 0 && r.head.LeaderEpoch != lastEpoch && !joins {
		return nil, nil
	}
	if lastEpoch < 0 { // a log may start inside a batch
		end = min(end, r.head.BaseOffset)
	}
	for ; err == nil && r.raw != nil && len(records) < maxBytes; err = r.step() {
		if r.head.BaseOffset != end || int64(r.head.Count) != r.head.NextOffset()-end {
			break
		}
		records, end = append(records, r.raw...), r.head.NextOffset()
	}
	return records, err
}
