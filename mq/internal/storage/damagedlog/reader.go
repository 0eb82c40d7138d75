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

	// next and stop pull from the iterator records. They are nil before the first batch is read.
	next func() (wal.Record, error, bool)
	stop func()

	head        batch.Header // of the batch at the reader's position
	raw         []byte       // the bytes of that batch; nil at the end
	previous    batch.Header // of the intact batch before it
	hasPrevious bool
}

// Open returns a Reader for a partition's directory. A directory without a log has no batches.
func Open(fsys vfs.FS, dir string) *Reader {
	return &Reader{fs: fsys, dir: filepath.Join(dir, partition.LogDir)}
}

// Close closes the file that is being read. A later read begins at the first batch again.
func (r *Reader) Close() {
	if r.stop != nil {
		r.stop()
	}
	*r = Reader{fs: r.fs, dir: r.dir}
}

var errStopped = errors.New("the reader has stopped")

// records yields the wal records that are still intact, and skips the damage between them. Each holds one batch.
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

func (r *Reader) atEnd() bool { return r.raw == nil }

// step moves to the next intact batch.
func (r *Reader) step() error {
	r.previous = r.head
	r.hasPrevious = r.raw != nil
	r.raw = nil
	for {
		rec, err, ok := r.next()
		if err != nil {
			r.Close()
			return err
		}
		if !ok {
			return nil
		}
		h, err := partition.RecordHeader(rec)
		if err != nil {
			continue // the record holds no valid batch
		}
		r.head = h
		r.raw = rec.Payload
		return nil
	}
}

// Skip moves towards the first batch that ends above an offset, or the end, and reports whether it has got there within
// about bytesMax.
func (r *Reader) Skip(offset, bytesMax int64) (there bool, err error) {
	alreadyPassed := r.hasPrevious && r.previous.NextOffset() > offset
	if alreadyPassed {
		r.Close() // to begin at the first batch again
	}
	if r.next == nil {
		r.next, r.stop = iter.Pull2(r.records)
		if err := r.step(); err != nil {
			return false, err
		}
	}

	for !r.atEnd() && r.head.NextOffset() <= offset {
		bytesMax -= int64(len(r.raw))
		if err := r.step(); err != nil || bytesMax < 0 {
			return false, err
		}
	}
	return true, nil
}

// Read is like Partition.Read, but skips the batches that are lost. It includes a batch that reaches beyond upTo,
// because a missing range may end inside a batch.
func (r *Reader) Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error) {
	if _, err := r.Skip(from, math.MaxInt64); err != nil {
		return dst, err
	}
	start := len(dst)
	for !r.atEnd() && r.head.BaseOffset < upTo && len(dst)-start < maxBytes {
		dst = append(dst, r.raw...)
		if err := r.step(); err != nil {
			return dst, err
		}
	}
	return dst, nil
}

// Continuation returns about maxBytes of batches that provably continue another log. That log ends at end, and its last
// batch has lastEpoch, which is -1 if it is empty. Two logs with a batch of the same epoch at the same offset are equal
// below it. So the first returned batch, or the one before it, must have lastEpoch.
//
// It stops at a gap, and at a batch from which compaction has removed records. Those may have been tombstones for keys
// that the other log still has.
func (r *Reader) Continuation(end int64, lastEpoch int32, maxBytes int) (records []byte, err error) {
	if _, err = r.Skip(end, math.MaxInt64); err != nil || r.atEnd() {
		return nil, err
	}

	nextOffset := end
	previousMatches := r.hasPrevious && r.previous.NextOffset() == end && r.previous.LeaderEpoch == lastEpoch
	if otherIsEmpty := lastEpoch < 0; otherIsEmpty {
		nextOffset = min(end, r.head.BaseOffset) // a log may start inside a batch
	} else if r.head.LeaderEpoch != lastEpoch && !previousMatches {
		return nil, nil
	}

	for !r.atEnd() && len(records) < maxBytes {
		compacted := int64(r.head.Count) != r.head.NextOffset()-r.head.BaseOffset
		if r.head.BaseOffset != nextOffset || compacted {
			break
		}
		records = append(records, r.raw...)
		nextOffset = r.head.NextOffset()
		if err := r.step(); err != nil {
			return records, err
		}
	}
	return records, nil
}
