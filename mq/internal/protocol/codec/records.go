package codec

import (
	"errors"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// These functions iterate over record batches as a log or a Fetch response holds them, and decompress the records.

// EachRecord calls fn for every record at or after from in the complete batches of buf, and returns the offset after
// those batches. It skips control batches and a truncated last batch. fn must copy key and value to keep them.
func EachRecord(buf []byte, from int64, fn func(offset int64, key, value []byte)) (next int64, err error) {
	return EachBatch(buf, from, func(h *batch.Header, b []byte) error { return Records(h, b, from, fn) })
}

// EachBatch calls fn for every whole batch in buf, and returns the offset after them, which is from if there is none.
// An error of fn ends it, with the offset after that batch. A batch cut short at the end is no error. fn must
// not keep h.
func EachBatch(buf []byte, from int64, fn func(h *batch.Header, b []byte) error) (next int64, err error) {
	next = from
	var h batch.Header // it escapes, so all batches share one
	for len(buf) > 0 {
		var b, rest []byte
		h, b, rest, err = batch.Cut(buf)
		if errors.Is(err, batch.ErrPartial) || errors.Is(err, io.EOF) {
			return next, nil
		}
		if err != nil {
			return next, err
		}
		buf = rest
		next = h.NextOffset()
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
