package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// lastBatches finds each producer's last windowLen batches below some offset. Compaction must keep their headers, so
// that a replay of the log still recognizes the producer's retries.
//
// The log's state has a window of each producer's newest batches, which usually tells. But a window may be filled with
// batches above the offset. A truncation may remove those, and then the earlier batches count again. For such a
// producer the caller scans the log, and passes each batch to see.
//
// Both maps hold ascending base offsets by producer id.
type lastBatches struct {
	fromState map[int64][]int64 // taken from the state
	fromLog   map[int64][]int64 // collected from the log, for the producers whose windows do not reach back far enough
}

// newLastBatches takes what the state knows of the batches below to.
func newLastBatches(producers map[int64]*producer, to int64) lastBatches {
	lb := lastBatches{fromState: map[int64][]int64{}, fromLog: map[int64][]int64{}}
	for id, p := range producers {
		var below []int64
		for _, w := range p.window[:p.batchCount] {
			if w.Base < to {
				below = append(below, w.Base)
			}
		}
		if p.batchCount == windowLen && len(below) < windowLen {
			lb.fromLog[id] = nil
		} else {
			lb.fromState[id] = below
		}
	}
	return lb
}

// see takes the next batch of the log.
func (lb lastBatches) see(b *batch.Header) {
	if last, ok := lb.fromLog[b.ProducerID]; ok && b.BaseSequence >= 0 { // a marker has no sequence to remember
		if len(last) == windowLen {
			last = slices.Delete(last, 0, 1)
		}
		lb.fromLog[b.ProducerID] = append(last, b.BaseOffset)
	}
}

// incomplete reports whether some producer needs batches from before those that were seen.
func (lb lastBatches) incomplete() bool {
	for _, last := range lb.fromLog {
		if len(last) < windowLen {
			return true
		}
	}
	return false
}

// older returns an empty lastBatches for the producers in fromLog, to scan an earlier part of the log.
func (lb lastBatches) older() lastBatches {
	o := lastBatches{fromLog: map[int64][]int64{}}
	for id := range lb.fromLog {
		o.fromLog[id] = nil
	}
	return o
}

// forgetSeen undoes all calls of see.
func (lb *lastBatches) forgetSeen() { lb.fromLog = lb.older().fromLog }

// prepend adds the batches that older has seen.
func (lb lastBatches) prepend(older lastBatches) {
	for id, last := range lb.fromLog {
		all := slices.Concat(older.fromLog[id], last)
		lb.fromLog[id] = all[max(len(all)-windowLen, 0):]
	}
}

// has reports whether a batch is among its producer's last ones.
func (lb lastBatches) has(b *batch.Header) bool {
	return slices.Contains(lb.fromState[b.ProducerID], b.BaseOffset) || slices.Contains(lb.fromLog[b.ProducerID], b.BaseOffset)
}
