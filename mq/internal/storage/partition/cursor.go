package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// cursorsMax is how many positions of readers a partition remembers.
const cursorsMax = 4

// cursor is a reader of the log that stays where a Read has ended, so that the same consumer's next Read need not
// search.
type cursor struct {
	r    *wal.Reader
	gen  uint64
	next int64 // the base offset of the batch that r yields next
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
	h, err := RecordHeader(rec)
	return h, rec, err
}

func (c *cursor) close() { _ = c.r.Close() }

func closeCursors(cs []*cursor) {
	for _, c := range cs {
		c.close()
	}
}

// cursorCache holds up to cursorsMax idle cursors, the least recently used first.
type cursorCache []*cursor

// take removes and returns the cursor at an offset. If there is none, a full cache gives up its oldest cursor, which
// the caller repositions. Otherwise take returns nil.
func (cache *cursorCache) take(offset int64) *cursor {
	all := *cache
	i := len(all) - 1
	for i >= 0 && all[i].next != offset {
		i--
	}
	if i < 0 && len(all) < cursorsMax {
		return nil
	}

	i = max(i, 0)
	c := all[i]
	*cache = append(all[:i], all[i+1:]...)
	return c
}

// put adds a cursor, and returns false if the cache is full.
func (cache *cursorCache) put(c *cursor) bool {
	if len(*cache) == cursorsMax {
		return false
	}
	*cache = append(*cache, c)
	return true
}

// takeCursor returns a cursor at the batch that contains from, or at the batch before it.
func (p *Partition) takeCursor(from int64) (*cursor, error) {
	l, err := p.wal()
	if err != nil {
		return nil, err
	}

	p.mu.Lock()
	gen := p.mu.gen
	c := p.mu.cursors.take(from)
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
	keep := !p.mu.closed && c.gen == p.mu.gen && p.mu.cursors.put(c)
	p.mu.Unlock()
	if !keep {
		c.close()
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
