package partition

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// cursorsMax is how many positions of readers a partition remembers.
const cursorsMax = 4

// cursor is a reader of the log that stands where a Read ended, so that the next
// one, of the same consumer or follower, need not search.
type cursor struct {
	r    *wal.Reader
	gen  uint64
	next int64 // r yields the batch that begins there next
}

// Read appends to dst whole batches as they are in the log, beginning with the
// one that contains the offset from: as many as end at or below upTo and fit into
// maxBytes, the first one even if it does not fit (KIP-74). It returns the
// extended slice; nothing is appended where from is at the end, or the batch is
// not below upTo. A dst with capacity for maxBytes saves copies. upTo is what the
// reader may see: high watermark, last stable offset or the log end.
// ErrOffsetOutOfRange if from is below LogStart or above LEO.
func (p *Partition) Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error) {
	return p.ReadWithRegions(dst, from, maxBytes, upTo, nil)
}

// ReadWithRegions is Read, but long batches may stay in their files (wal.Reader.AppendHead). The result then has their
// headers, and other bytes in the place of the rest; region, unless it is nil, is told where. After an error what it
// was told is void.
func (p *Partition) ReadWithRegions(dst []byte, from int64, maxBytes int, upTo int64, region func(at int, rest wal.Extent)) ([]byte, error) {
	return p.readRetrying(dst, from, maxBytes, upTo, region, false)
}

// readRetrying is ReadWithRegions. With pinned it does not check from: a Pin keeps the batches there.
func (p *Partition) readRetrying(dst []byte, from int64, maxBytes int, upTo int64, region func(int, wal.Extent), pinned bool) ([]byte, error) {
	for range readTries {
		out, err := p.read(dst, from, maxBytes, upTo, region, pinned)
		if err == nil {
			return out, nil
		}
		if p.isClosed() {
			return dst, ErrClosed
		}
		// Truncated while reading: the range is checked anew.
		if !p.interrupted(err) {
			return dst, err
		}
	}
	return dst, nil
}

// checksumChunk is how much Checksum reads at a time.
const checksumChunk = 1 << 20

// Checksum returns the CRC-32C of the batches between two offsets. It leaves out the records of the first batch that
// lie below start, because each replica erases those at its own time.
func (p *Partition) Checksum(start, end int64) (sum uint32, err error) {
	table := crc32.MakeTable(crc32.Castagnoli)
	var buf []byte
	for next := start; next < end; {
		if buf, err = p.Read(buf[:0], next, checksumChunk, end); err != nil || len(buf) == 0 {
			return sum, err
		}
		for rest := buf; len(rest) > 0; {
			h, b, after, err := batch.Cut(rest)
			if err != nil {
				return sum, err
			}
			b, _ = withoutDead(&h, b, start)
			sum, rest, next = crc32.Update(sum, table, b), after, h.NextOffset()
		}
	}
	return sum, nil
}

// readTries is how often a read begins anew because the log was truncated.
const readTries = 3

// inRange checks an offset to read from.
func (p *Partition) inRange(from int64) error {
	// In this order: the start never overtakes the end.
	start, end := p.logStart.Load(), p.leo.Load()
	if from < start || from > end {
		return fmt.Errorf("%w: %d, log from %d to %d", ErrOffsetOutOfRange, from, start, end)
	}
	return nil
}

func (p *Partition) read(dst []byte, from int64, maxBytes int, upTo int64, region func(int, wal.Extent), pinned bool) ([]byte, error) {
	if p.isClosed() {
		return dst, ErrClosed
	}
	if err := p.inRange(from); err != nil && !pinned {
		return dst, err
	}
	if upTo = min(upTo, p.leo.Load()); from >= upTo {
		return dst, nil
	}
	c, err := p.takeCursor(from)
	if err != nil {
		return dst, err
	}
	start := len(dst)
	for c.next < upTo && (len(dst) == start || len(dst)-start < maxBytes) {
		space := wal.RecordBytesMax
		if len(dst) > start {
			space = maxBytes - (len(dst) - start)
		}
		out, rest, key, err := c.append(dst, space, region != nil)
		if errors.Is(err, io.ErrShortBuffer) {
			break
		}
		var h batch.Header
		if err == nil {
			h, err = recordHeader(wal.Record{Key: key, Payload: out[len(dst):]})
		}
		if err == nil && len(dst) == start && h.BaseOffset > from && !pinned {
			err = p.inRange(from) // retention may have passed by
		}
		if err != nil || h.NextOffset() > upTo {
			p.dropCursor(c)
			if err == nil || errors.Is(err, io.EOF) || (len(dst) > start && (errors.Is(err, wal.ErrGone) || IsDamage(err))) {
				return dst, nil // the next read meets the error
			}
			return dst[:start], err
		}
		if c.next = h.NextOffset(); c.next > from {
			dst = out
			if rest.Len() > 0 {
				region(len(dst)-rest.Len(), rest)
			}
		}
	}
	p.putCursor(c)
	return dst, nil
}

// append extends dst by the next batch, if that has space bytes at most.
func (c *cursor) append(dst []byte, space int, regions bool) (out []byte, rest wal.Extent, key uint64, err error) {
	if !regions {
		out, key, err = c.r.AppendNext(dst, space)
		return out, rest, key, err
	}
	out, rest, key, err = c.r.AppendHead(dst, space)
	if cap(out)-len(out) < rest.Len() {
		out = slices.Grow(out, max(rest.Len(), len(out)/2))
	}
	return out[:len(out)+rest.Len()], rest, key, err
}

// scan returns the next batch, valid until the cursor moves again.
func (c *cursor) scan() (batch.Header, wal.Record, error) {
	rec, err := c.r.Next()
	if err != nil {
		return batch.Header{}, rec, err
	}
	h, err := recordHeader(rec)
	return h, rec, err
}

// takeCursor returns a cursor that yields the batch containing from next, or one
// before it.
func (p *Partition) takeCursor(from int64) (*cursor, error) {
	l, err := p.wal()
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	gen := p.mu.gen
	var c *cursor
	for i := len(p.mu.cursors) - 1; i >= 0; i-- {
		if p.mu.cursors[i].next == from {
			c = p.mu.cursors[i]
			p.mu.cursors = append(p.mu.cursors[:i], p.mu.cursors[i+1:]...)
			break
		}
	}
	if c == nil && len(p.mu.cursors) == cursorsMax {
		c = p.mu.cursors[0] // the one that has not been used for longest
		p.mu.cursors = append(p.mu.cursors[:0], p.mu.cursors[1:]...)
	}
	p.mu.Unlock()
	if c != nil && c.next == from {
		return c, nil
	}
	key, ok, err := l.Floor(uint64(from))
	if err != nil {
		return nil, err
	}
	if !ok {
		key = uint64(from)
	}
	if c == nil {
		c = &cursor{r: l.NewReader(key), gen: gen}
	} else {
		c.r.Seek(key)
	}
	c.next = int64(key)
	return c, nil
}

// putCursor keeps a cursor for the next Read.
func (p *Partition) putCursor(c *cursor) {
	p.mu.Lock()
	keep := !p.mu.closed && c.gen == p.mu.gen && len(p.mu.cursors) < cursorsMax
	if keep {
		p.mu.cursors = append(p.mu.cursors, c)
	}
	p.mu.Unlock()
	if !keep {
		p.dropCursor(c)
	}
}

func (p *Partition) dropCursor(c *cursor) { _ = c.r.Close() }

func closeCursors(cs []*cursor) {
	for _, c := range cs {
		_ = c.r.Close()
	}
}

// takeCursors returns all remembered cursors, to be closed.
func (p *Partition) takeCursors() []*cursor {
	p.mu.Lock()
	defer p.mu.Unlock()
	cs := p.mu.cursors
	p.mu.cursors = nil
	return cs
}
