package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// heads are the last batches of every producer below some offset, as many as a
// client may send again: by producer id, their base offsets, ascending. The
// state knows the last ones of the whole log, but what is not committed yet may be
// truncated, and then those before count.
type heads struct {
	known map[int64][]int64
	// open are the producers of which the state does not know all.
	open map[int64][]int64
}

// newHeads takes what the state knows of the batches below to.
func newHeads(producers map[int64]*producer, to int64) heads {
	h := heads{known: map[int64][]int64{}, open: map[int64][]int64{}}
	for id, p := range producers {
		var below []int64
		for _, w := range p.window[:p.n] {
			if w.Base < to {
				below = append(below, w.Base)
			}
		}
		if p.n == windowLen && len(below) < windowLen {
			h.open[id] = nil
		} else {
			h.known[id] = below
		}
	}
	return h
}

// see takes the next batch of the log.
func (h heads) see(b *batch.Header) {
	if last, ok := h.open[b.ProducerID]; ok && b.BaseSequence >= 0 { // a marker has no sequence to remember
		if len(last) == windowLen {
			last = slices.Delete(last, 0, 1)
		}
		h.open[b.ProducerID] = append(last, b.BaseOffset)
	}
}

// wanting says that there may be more batches to know, before those seen.
func (h heads) wanting() bool {
	for _, last := range h.open {
		if len(last) < windowLen {
			return true
		}
	}
	return false
}

// older returns the heads of the same producers, to see what is before.
func (h heads) older() heads {
	o := heads{open: map[int64][]int64{}}
	for id := range h.open {
		o.open[id] = nil
	}
	return o
}

// behind adds what older has seen.
func (h heads) behind(older heads) {
	for id, last := range h.open {
		all := slices.Concat(older.open[id], last)
		h.open[id] = all[max(len(all)-windowLen, 0):]
	}
}

// has says whether a batch is one of them.
func (h heads) has(b *batch.Header) bool {
	return slices.Contains(h.known[b.ProducerID], b.BaseOffset) || slices.Contains(h.open[b.ProducerID], b.BaseOffset)
}
