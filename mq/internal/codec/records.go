package codec

import (
	"errors"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
)

// EachRecord calls fn for every record from an offset on in whole batches, control batches left out, and returns the
// offset after them. A batch cut short at the end is no error. fn copies what it keeps of key and value.
func EachRecord(buf []byte, from int64, fn func(offset int64, key, value []byte)) (next int64, err error) {
	return EachBatch(buf, from, func(h *batch.Header, b []byte) error { return Records(h, b, from, fn) })
}

// EachBatch calls fn for every whole batch in buf, and returns the offset after them, which is from if there is none.
// An error of fn ends it, with the offset after that batch. A batch cut short at the end is no error.
func EachBatch(buf []byte, from int64, fn func(h *batch.Header, b []byte) error) (next int64, err error) {
	next = from
	for len(buf) > 0 {
		h, b, rest, err := batch.Cut(buf)
		if errors.Is(err, batch.ErrPartial) || errors.Is(err, io.EOF) {
			return next, nil
		}
		if err != nil {
			return next, err
		}
		buf, next = rest, h.NextOffset()
		if err := fn(&h, b); err != nil {
			return next, fmt.Errorf("batch at %d: %w", h.BaseOffset, err)
		}
	}
	return next, nil
}

// Records calls fn for every record of the batch b with header h, from an offset on. A control batch has none. fn
// copies what it keeps of key and value.
func Records(h *batch.Header, b []byte, from int64, fn func(offset int64, key, value []byte)) (err error) {
	if h.IsControl() {
		return nil
	}
	section := batch.Section(b)
	if h.Codec() != batch.None {
		if section, err = Decompress(nil, section, h.Codec(), 0); err != nil {
			return err
		}
	}
	r := batch.NewReader(*h, section)
	for r.Next() {
		if rec := r.Record(); rec.Offset >= from {
			fn(rec.Offset, rec.Key, rec.Value)
		}
	}
	return r.Err()
}
