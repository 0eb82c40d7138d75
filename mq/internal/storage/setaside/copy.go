package setaside

import (
	"bufio"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// chunkBytes is how much of a log is read at a time.
const chunkBytes = 1 << 20

// copyTail writes the tail's first batches that fit into bytesMax, and returns their size. It sets saved.End and
// saved.Records.
func copyTail(file io.WriterAt, log Log, tail Tail, bytesMax int64, saved *Saved) (size int64, _ error) {
	out := bufio.NewWriterSize(io.NewOffsetWriter(file, 0), chunkBytes)
	err := eachBatch(log, tail.From, tail.End, func(h *batch.Header, b []byte) bool {
		if size > 0 && size+int64(len(b)) > bytesMax {
			return false
		}
		size += int64(len(b))
		saved.End = h.NextOffset()
		saved.Records += int64(h.Count)
		_, err := out.Write(b) // Flush returns the error
		return err == nil
	})
	if err != nil {
		return 0, err
	}
	return size, out.Flush()
}

// firstToSave returns the offset from which a tail is saved. The batches before the preferred ones get half of the free
// bytes that those leave, so that they displace no file, and leave space for other partitions. The last of them are
// kept, since logs differ at their ends.
func firstToSave(log Log, tail Tail, freeBytes int64) (int64, error) {
	from := tail.From
	if tail.PreferredFrom <= from {
		return from, nil
	}

	var earlierBytes int64
	err := eachBatch(log, from, tail.End, func(h *batch.Header, b []byte) bool {
		if h.NextOffset() <= tail.PreferredFrom {
			earlierBytes += int64(len(b))
		} else {
			freeBytes -= int64(len(b))
		}
		return freeBytes > 0
	})
	if err != nil || freeBytes <= 0 {
		return min(tail.PreferredFrom, tail.End), err
	}

	err = eachBatch(log, from, tail.End, func(h *batch.Header, b []byte) bool {
		if earlierBytes <= freeBytes/2 {
			return false
		}
		earlierBytes -= int64(len(b))
		from = h.NextOffset()
		return true
	})
	return from, err
}

// eachBatch passes the batches that hold the offsets from from to below end to visit, until that returns false.
func eachBatch(log Log, from, end int64, visit func(h *batch.Header, b []byte) bool) (err error) {
	var chunk []byte
	for from < end {
		if chunk, err = log.Read(chunk[:0], from, chunkBytes, end); err != nil {
			return err
		}
		if len(chunk) == 0 {
			return fmt.Errorf("the log has no batch at offset %d", from)
		}

		for rest := chunk; len(rest) > 0; {
			h, b, after, err := batch.Cut(rest)
			if err != nil {
				return err
			}
			if !visit(&h, b) {
				return nil
			}
			from = h.NextOffset()
			rest = after
		}
	}
	return nil
}
