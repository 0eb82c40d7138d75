package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// lastBatches finds each producer's last windowLen batches below some offset, whose headers compaction must keep. The
// state's own windows are not enough: they may be filled with uncommitted batches, and after a truncation the earlier
// ones count again. Both maps hold ascending base offsets by producer id.
type lastBatches struct {
	fromState map[int64][]int64 // taken from the state
	fromLog   map[int64][]int64 // collected from the log, for the producers whose windows do not reach back far enough
}

// newLastBatches takes what the state knows of the batches below to.
func newLastBatches(producers map[int64]*producer, to int64) lastBatches {
	h := lastBatches{fromState: map[int64][]int64{}, fromLog: map[int64][]int64{}}
	for id, p := range producers {
		var below []int64
		for _, w := range p.window[:p.batchCount] {
			if w.Base < to {
				below = append(below, w.Base)
			}
		}
		if p.batchCount == windowLen && len(below) < windowLen {
			h.fromLog[id] = nil
		} else {
			h.fromState[id] = below
		}
	}
	return h
}

// see takes the next batch of the log.
func (h lastBatches) see(b *batch.Header) {
	if last, ok := h.fromLog[b.ProducerID]; ok && b.BaseSequence >= 0 { // a marker has no sequence to remember
		if len(last) == windowLen {
			last = slices.Delete(last, 0, 1)
		}
		h.fromLog[b.ProducerID] = append(last, b.BaseOffset)
	}
}

// incomplete reports whether some producer needs batches from before those that were seen.
func (h lastBatches) incomplete() bool {
	for _, last := range h.fromLog {
		if len(last) < windowLen {
			return true
		}
	}
	return false
}

// older returns an empty lastBatches for the same open producers, to scan an earlier part of the log.
func (h lastBatches) older() lastBatches {
	o := lastBatches{fromLog: map[int64][]int64{}}
	for id := range h.fromLog {
		o.fromLog[id] = nil
	}
	return o
}

// prepend adds the batches that older has seen.
func (h lastBatches) prepend(older lastBatches) {
	for id, last := range h.fromLog {
		all := slices.Concat(older.fromLog[id], last)
		h.fromLog[id] = all[max(len(all)-windowLen, 0):]
	}
}

// has reports whether a batch is among its producer's last ones.
func (h lastBatches) has(b *batch.Header) bool {
	return slices.Contains(h.fromState[b.ProducerID], b.BaseOffset) || slices.Contains(h.fromLog[b.ProducerID], b.BaseOffset)
}
