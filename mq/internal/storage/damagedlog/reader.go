package damagedlog

import (
	"errors"
	"io/fs"
	"iter"
	"math"
	"path/filepath"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Reader reads the intact batches of a damaged partition that nobody has open. Reading forward is cheap; a step back
// begins at the first batch again. One goroutine at a time uses a Reader.
type Reader struct {
	fs  vfs.FS
	dir string

	next func() (wal.Record, error, bool) // nil before the first batch is read
	stop func()
	// head is the batch at the position, and raw holds its bytes, or is nil at the end. before is the intact batch
	// before head.
	head, before batch.Header
	raw          []byte
	stepped      bool // before is set
}

// Open returns a Reader for a partition's directory. A directory without a log has no batches.
func Open(fsys vfs.FS, dir string) *Reader {
	return &Reader{fs: fsys, dir: filepath.Join(dir, partition.LogDir)}
}

// Close closes the file that is being read. A later call begins anew.
func (r *Reader) Close() {
	if r.stop != nil {
		r.stop()
	}
	*r = Reader{fs: r.fs, dir: r.dir}
}

var errStopped = errors.New("the reader has stopped")

func (r *Reader) records(yield func(wal.Record, error) bool) {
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

// step moves to the next intact batch.
func (r *Reader) step() error {
	r.before = r.head
	r.stepped = r.raw != nil
	r.raw = nil
	for {
		rec, err, ok := r.next()
		if err != nil {
			r.Close()
		}
		if err != nil || !ok {
			return err
		}
		if h, err := partition.RecordHeader(rec); err == nil {
			r.head = h
			r.raw = rec.Payload
			return nil
		}
	}
}

// Skip moves towards the first batch that ends above an offset, or the end, and reports whether it has got there within
// about bytesMax.
func (r *Reader) Skip(offset, bytesMax int64) (there bool, err error) {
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

// Read is like Partition.Read, but skips the batches that are lost. It includes a batch that reaches beyond upTo,
// because a missing range may end inside a batch.
func (r *Reader) Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error) {
	_, err := r.Skip(from, math.MaxInt64)
	for start := len(dst); err == nil && r.raw != nil; err = r.step() {
		if r.head.BaseOffset >= upTo || len(dst)-start >= maxBytes {
			break
		}
		dst = append(dst, r.raw...)
	}
	return dst, err
}

// Continuation returns about maxBytes of batches that provably continue another log. That log ends at end, and its last
// batch has lastEpoch, which is -1 if it is empty. Two logs with a batch of the same epoch at the same offset are equal
// below it. So the first returned batch, or the one before it, must have lastEpoch.
//
// It stops at a gap, and at a batch that compaction has thinned: tombstones may be missing there, whose keys the other
// log still has.
func (r *Reader) Continuation(end int64, lastEpoch int32, maxBytes int) (records []byte, err error) {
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
