package wal

import (
	"bytes"
	"fmt"
	"io"
	"iter"
)

// All iterates over the records in order, starting at a key and including records that are not synced yet. It stops
// where the log ends at that moment, or after it has yielded an error. The caller owns each payload; a Reader makes no
// copies.
//
// All yields ErrGone if TruncateBefore or Reset has removed a record at or above from. All(0) starts at the oldest
// record, whatever was removed.
func (l *Log) All(from uint64) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		started := from == 0
		l.iterate(from, yield, func(r *Reader) (Record, error) {
			rec, err := r.Next()
			if !started { // after the read, so that no truncation falls between the check and the read
				started = true
				if gone := l.checkNotTruncated(from); gone != nil {
					return Record{}, gone
				}
			}
			return rec, err
		})
	}
}

// Backward iterates over the records with keys below a key, from the last one back to the oldest; the greatest uint64
// selects all records. It stops after it has yielded an error. The caller owns each payload.
func (l *Log) Backward(below uint64) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) { l.iterate(below, yield, (*Reader).Prev) }
}

func (l *Log) iterate(from uint64, yield func(Record, error) bool, step func(*Reader) (Record, error)) {
	r := l.NewReader(from)
	defer r.Close()
	for {
		rec, err := step(r)
		rec.Payload = bytes.Clone(rec.Payload)
		if err == io.EOF || !yield(rec, err) || err != nil {
			return
		}
	}
}

func (l *Log) checkNotTruncated(from uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if from < l.truncatedBelow {
		return fmt.Errorf("%w: the replay starts at key %d, and the records below key %d were removed", ErrGone, from, l.truncatedBelow)
	}
	return nil
}
