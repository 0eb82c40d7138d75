package setaside

import (
	"bufio"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// chunkBytes is how much of a log is read at a time.
const chunkBytes = 1 << 20

// copyTail writes the tail's batches that fit into bytesMax, and returns their size. It sets saved.End, saved.Records
// and saved.Omitted.
func copyTail(file io.WriterAt, log Log, tail Tail, bytesMax int64, saved *Saved) (size int64, _ error) {
	out := bufio.NewWriterSize(io.NewOffsetWriter(file, 0), chunkBytes)
	write := func(h *batch.Header, b []byte) bool {
		size += int64(len(b))
		saved.End = h.NextOffset()
		saved.Records += int64(h.Count)
		_, err := out.Write(b) // Flush returns the error
		return err == nil
	}

	saved.End = tail.From
	if tail.From < tail.PreferredFrom && tail.PreferredFrom < tail.End {
		base, preferredBytes, err := measurePreferred(log, tail, bytesMax)
		if err != nil {
			return 0, err
		}
		err = eachBatch(log, tail.From, tail.End, func(h *batch.Header, b []byte) bool {
			if h.BaseOffset >= base {
				return false
			}
			if size+int64(len(b))+preferredBytes > bytesMax {
				saved.Omitted = base - saved.End
				return false
			}
			return write(h, b)
		})
		if err != nil {
			return 0, err
		}
		saved.End = tail.PreferredFrom
	}

	err := eachBatch(log, saved.End, tail.End, func(h *batch.Header, b []byte) bool {
		fits := size == 0 || size+int64(len(b)) <= bytesMax
		return fits && write(h, b)
	})
	if err != nil {
		return 0, err
	}
	return size, out.Flush()
}

// measurePreferred returns the offset at which the batches with preferred records begin, and their size. It stops
// counting at bytesMax.
func measurePreferred(log Log, tail Tail, bytesMax int64) (base, size int64, err error) {
	base = tail.PreferredFrom
	err = eachBatch(log, tail.PreferredFrom, tail.End, func(h *batch.Header, b []byte) bool {
		base = min(base, h.BaseOffset)
		size += int64(len(b))
		return size < bytesMax
	})
	return base, size, err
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
