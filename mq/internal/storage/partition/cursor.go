package partition

import (
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// cursorsMax is how many positions of readers a partition remembers.
const cursorsMax = 4

// cursor is a reader of the log that stays where a Read has ended, so that the same consumer's next Read need not
// search.
type cursor struct {
	r    *wal.Reader
	gen  uint64 // cursorCache.gen when the cursor was made
	next int64  // the base offset of the batch that r yields next
}

// append extends dst by the next batch, unless that is longer than bytesMax. key is the batch's base offset. If regions
// is set, the body of a long batch stays in its file for sendfile: out then ends in undefined bytes of that length, and
// rest says where the body is.
func (c *cursor) append(dst []byte, bytesMax int, regions bool) (out []byte, rest wal.Extent, key uint64, err error) {
	if !regions {
		out, key, err = c.r.AppendNext(dst, bytesMax)
		return out, rest, key, err
	}
	out, rest, key, err = c.r.AppendHead(dst, bytesMax)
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
	h, err := RecordHeader(rec)
	return h, rec, err
}

func (c *cursor) close() { _ = c.r.Close() }

func closeCursors(cs []*cursor) {
	for _, c := range cs {
		c.close()
	}
}

// cursorCache holds up to cursorsMax idle cursors, and the newest batches. The zero value is empty. It is safe for
// concurrent use.
type cursorCache struct {
	mu     sync.Mutex
	idle   []*cursor // the least recently used first
	gen    uint64    // cursors of an earlier generation are not taken back
	closed bool
	newest newestBatches
}

// take removes and returns the cursor at an offset. If there is none, a full cache gives up its oldest cursor, which
// the caller repositions. Otherwise take returns nil, and the caller makes a cursor of the generation gen.
func (cache *cursorCache) take(offset int64) (c *cursor, gen uint64) {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	all := cache.idle
	i := len(all) - 1
	for i >= 0 && all[i].next != offset {
		i--
	}
	if i < 0 && len(all) < cursorsMax {
		return nil, cache.gen
	}

	i = max(i, 0) // without a match, the oldest
	c = all[i]
	cache.idle = append(all[:i], all[i+1:]...)
	return c, cache.gen
}

// put keeps a cursor for the next read. If it returns false, the caller closes the cursor.
func (cache *cursorCache) put(c *cursor) bool {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if cache.closed || c.gen != cache.gen || len(cache.idle) == cursorsMax {
		return false
	}
	cache.idle = append(cache.idle, c)
	return true
}

// invalidate begins a new generation, after a truncation or a move. The caller closes the returned cursors.
func (cache *cursorCache) invalidate() []*cursor {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	idle := cache.idle
	cache.idle = nil
	cache.newest = newestBatches{}
	cache.gen++
	return idle
}

// closeIdle closes the idle cursors, which keep their segments open, and drops the newest batches.
func (cache *cursorCache) closeIdle() {
	cache.mu.Lock()
	idle := cache.idle
	cache.idle = nil
	cache.newest = newestBatches{}
	cache.mu.Unlock()
	closeCursors(idle)
}

// close closes the idle cursors, and makes put refuse all others.
func (cache *cursorCache) close() {
	cache.mu.Lock()
	cache.closed = true
	cache.mu.Unlock()
	cache.closeIdle()
}

// takeCursor returns a cursor at the batch that contains from, or at the batch before it.
func (rd *Reader) takeCursor(from int64) (*cursor, error) {
	l, err := rd.store.wal()
	if err != nil {
		return nil, err
	}

	c, gen := rd.cursors.take(from)
	if c != nil && c.next == from {
		return c, nil
	}

	key, ok, err := l.Floor(uint64(from)) // the greatest base offset up to from
	if err != nil {
		if c != nil {
			c.close()
		}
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
