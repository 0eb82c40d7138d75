package partition

import (
	"errors"
	"hash/crc32"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// Reader reads a log by offset or by timestamp. It does not wait for appends, and begins anew if a truncation or a move
// interrupts it. A move takes the log to another data directory.
type Reader struct {
	store   *logStore    // the log's files
	live    *liveState   // the log's current bounds and aborted transactions
	cursors *cursorCache // readers that stay where a read has ended, so that the consumer's next read need not search
}

// Read appends whole batches to dst, beginning with the one that contains the offset from, and returns the extended
// slice. It takes the batches that end at or below upTo and fit into maxBytes. The first one need not fit (KIP-74).
//
// upTo is the high watermark, the last stable offset or the log end. A dst with capacity for maxBytes saves copies.
// Read returns ErrOffsetOutOfRange if from is below LogStart or above LEO.
func (p *Partition) Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error) {
	return p.Reader.ReadWithRegions(dst, from, maxBytes, upTo, nil)
}

// ReadWithRegions is like Read, but may leave the bodies of long batches in their files (wal.Reader.AppendHead). The
// result then has undefined bytes after such a batch's header, and region is called with their position and the part of
// the file that belongs there. After an error the caller must ignore those calls. A nil region copies everything.
func (rd *Reader) ReadWithRegions(dst []byte, from int64, maxBytes int, upTo int64, region func(at int, rest wal.Extent)) ([]byte, error) {
	return rd.readRetrying(dst, readRequest{from: from, upTo: upTo, maxBytes: maxBytes, region: region})
}

// ReadCommitted reads for a consumer that skips the records of aborted transactions. It appends to aborted the
// transactions that have records in the result. upTo must not exceed the last stable offset.
func (rd *Reader) ReadCommitted(dst []byte, aborted []batch.AbortedTxn, from int64, maxBytes int, upTo int64) ([]byte, []batch.AbortedTxn, error) {
	for range readTries {
		before := rd.live.forgetCount()
		out, err := rd.ReadWithRegions(dst, from, maxBytes, upTo, nil)
		if err != nil || len(out) == len(dst) {
			return out, aborted, err
		}
		found := rd.live.aborted(aborted, from, batch.End(out[len(dst):]))
		// If retention or compaction has dropped aborted transactions meanwhile, found may lack some that out has.
		if rd.live.forgetCount() == before {
			return out, found, nil
		}
	}
	return dst, aborted, nil
}

// readRequest holds the arguments of ReadWithRegions.
type readRequest struct {
	from, upTo int64
	maxBytes   int
	region     func(at int, rest wal.Extent)
	pinned     bool // a Pin keeps the batches, so from may lie below the log start
}

// readRetrying reads, and begins anew if a truncation or a move interrupts it. After readTries it returns no batches.
func (rd *Reader) readRetrying(dst []byte, req readRequest) ([]byte, error) {
	for range readTries {
		out, err := rd.read(dst, &req)
		if err == nil {
			return out, nil
		}
		if rd.store.isClosed() {
			return dst, ErrClosed
		}
		if !rd.store.interrupted(err) {
			return dst, err
		}
	}
	return dst, nil
}

// checksumChunk is how much Checksum reads at a time.
const checksumChunk = 1 << 20

// Checksum returns the CRC-32C of the batches between two offsets. It leaves out the records of the first batch that
// lie below start, because each replica erases those at its own time.
func (rd *Reader) Checksum(start, end int64) (sum uint32, err error) {
	table := crc32.MakeTable(crc32.Castagnoli)
	var buf []byte
	for next := start; next < end; {
		if buf, err = rd.ReadWithRegions(buf[:0], next, checksumChunk, end, nil); err != nil || len(buf) == 0 {
			return sum, err
		}
		for rest := buf; len(rest) > 0; {
			h, b, after, err := batch.Cut(rest)
			if err != nil {
				return sum, err
			}
			b, _ = withoutDead(&h, b, start)
			sum = crc32.Update(sum, table, b)
			next = h.NextOffset()
			rest = after
		}
	}
	return sum, nil
}

// readTries is how often a read begins anew because the log was truncated.
const readTries = 3

// read makes one attempt, with a cursor that it leaves in the cache for the consumer's next read.
func (rd *Reader) read(dst []byte, req *readRequest) ([]byte, error) {
	if rd.store.isClosed() {
		return dst, ErrClosed
	}
	if err := rd.live.inRange(req.from); err != nil && !req.pinned {
		return dst, err
	}
	upTo := min(req.upTo, rd.live.leo.Load())
	if req.from >= upTo {
		return dst, nil
	}

	if out, ok := rd.cursors.readNewest(dst, req.from, upTo, req.maxBytes); ok {
		return out, nil
	}
	c, err := rd.takeCursor(req.from)
	if err != nil {
		return dst, err
	}
	out, reusable, err := rd.appendBatches(dst, c, req, upTo)
	if c.next == rd.live.leo.Load() {
		rd.cursors.wantNewest()
	}
	if !reusable || !rd.cursors.put(c) {
		c.close()
	}

	if err == nil || errors.Is(err, io.EOF) {
		return out, nil
	}
	// The batches before a truncation, a move or damage are returned, and the next read deals with the cause. A retry
	// would report their regions a second time.
	interrupted := errors.Is(err, wal.ErrGone) || errors.Is(err, wal.ErrClosed)
	if len(out) > len(dst) && (interrupted || IsDamage(err)) {
		return out, nil
	}
	return dst, err
}

// appendBatches appends the cursor's batches to dst, until it reaches upTo, maxBytes or an error. reusable says that
// the cursor stands right after the last appended batch.
func (rd *Reader) appendBatches(dst []byte, c *cursor, req *readRequest, upTo int64) (_ []byte, reusable bool, _ error) {
	start := len(dst)
	for c.next < upTo {
		isFirst := len(dst) == start
		space := req.maxBytes - (len(dst) - start)
		if isFirst {
			space = wal.RecordBytesMax // the first batch need not fit into maxBytes
		}
		if space <= 0 {
			break
		}

		// rest is the part of the batch that was left in the file, if any.
		out, rest, key, err := c.append(dst, space, req.region != nil)
		if errors.Is(err, io.ErrShortBuffer) {
			break
		}
		if err != nil {
			return dst, false, err
		}
		h, err := RecordHeader(wal.Record{Key: key, Payload: out[len(dst):]})
		if err != nil {
			return dst, false, err
		}
		if isFirst && h.BaseOffset > req.from && !req.pinned { // retention may have deleted the offset meanwhile
			if err := rd.live.inRange(req.from); err != nil {
				return dst, false, err
			}
		}
		if h.NextOffset() > upTo { // the cursor has passed a batch that is not returned, so it cannot be reused
			return dst, false, nil
		}

		c.next = h.NextOffset()
		if c.next <= req.from { // from lies in a gap, and the cursor began at the batch before it
			continue
		}
		dst = out
		if rest.Len() > 0 {
			req.region(len(dst)-rest.Len(), rest)
		}
	}
	return dst, true, nil
}

// eachBatch calls fn with the batches that begin in a range, until fn returns false. It passes the size of each to
// pace, and fails with ErrClosed once closed returns true.
func eachBatch(l *wal.Log, within Range, closed func() bool, pace func(bytes int) error, fn func(h *batch.Header, b []byte) (bool, error)) error {
	r := l.NewReader(uint64(within.From))
	defer r.Close()
	for !closed() {
		rec, err := r.Next()
		if errors.Is(err, io.EOF) || (err == nil && rec.Key >= uint64(within.End)) {
			return nil
		}
		if err != nil {
			return err
		}
		h, err := RecordHeader(rec)
		if err != nil {
			return err
		}
		if more, err := fn(&h, rec.Payload); !more || err != nil {
			return err
		}
		if err := pace(len(rec.Payload)); err != nil {
			return err
		}
	}
	return ErrClosed
}
