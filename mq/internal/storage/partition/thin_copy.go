package partition

import (
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// Thinning removes a queue's finished records from the middle of a log (thin.go). This file makes the copy that lacks
// them. A replay of the copy must give the same leader epochs, producers and outcomes of transactions, so:
//
// A batch whose records are all removed keeps its header if it is the first of the copy or of a leader epoch, among
// its producer's last batches, or the last stable one of the log.
//
// An abort marker always stays. A commit marker is removed only if all of these hold:
//
//   - Nothing is left of its transaction.
//   - Its producer has an earlier marker in the copied range, which shows that the whole transaction was seen.
//   - Its producer has a later marker there. A follower may have fetched the transaction's records but not yet this
//     marker, and the later marker then ends the transaction. The outcome no longer matters for finished records.

// thinCopy copies what stays of a range of batches.
type thinCopy struct {
	pass    *ThinPass // has the removable offsets, and the limit from which all batches keep their headers
	batches Range

	lastBatches         lastBatches     // by whose headers a replay recognizes each producer's retries
	lastMarkers         map[int64]int64 // by producer, the offset of its last marker in the range, below the pass's limit
	keptNoneSinceMarker map[int64]bool  // by producer; false before its first marker in the range
	epoch               int32           // the leader epoch of the previous batch

	readTo     int64 // the offset after the last batch; batches.End only follows that batch's first offset
	written    int64 // bytes
	removedAny bool
}

func (p *ThinPass) newCopy(batches Range) *thinCopy {
	live := p.th.live
	live.mu.Lock()
	defer live.mu.Unlock()
	return &thinCopy{
		pass: p, batches: batches, lastBatches: newLastBatches(live.state.producers, p.limit),
		lastMarkers: map[int64]int64{}, keptNoneSinceMarker: map[int64]bool{}, epoch: beforeFirstBatch,
	}
}

// fill reads the batches twice: to find each producer's last ones, and to append those that stay to the replacement.
func (c *thinCopy) fill(r *wal.Replacement) error {
	p := c.pass
	stable := Range{c.batches.From, min(c.batches.End, p.limit)}
	err := eachBatch(p.log, stable, p.th.store.isClosed, p.budget.Pace, func(h *batch.Header, _ []byte) (bool, error) {
		c.lastBatches.see(h)
		if h.IsControl() {
			c.lastMarkers[h.ProducerID] = h.BaseOffset
		}
		return true, nil
	})
	if err != nil {
		return err
	}

	return eachBatch(p.log, c.batches, p.th.store.isClosed, p.budget.Pace, func(h *batch.Header, b []byte) (bool, error) {
		c.readTo = h.NextOffset()
		kept := c.reduce(h, b)
		if kept == nil {
			return true, nil
		}
		c.written += int64(len(kept))
		return true, r.Append(wal.Record{Key: uint64(h.BaseOffset), Payload: kept})
	})
}

// reduce returns the next batch without its removable records, or nil to remove the whole batch.
func (c *thinCopy) reduce(h *batch.Header, b []byte) []byte {
	beginsEpoch := h.LeaderEpoch != c.epoch
	c.epoch = h.LeaderEpoch

	if h.IsControl() {
		removed := !beginsEpoch && c.removesMarker(h, b)
		c.keptNoneSinceMarker[h.ProducerID] = true
		if removed {
			return nil
		}
		return b
	}

	kept := c.withoutRemovable(h, b)
	emptied := len(kept) == batch.HeaderLen && c.pass.removable.Contains(h.BaseOffset)
	if emptied && !beginsEpoch && h.BaseOffset < c.pass.limit && !c.lastBatches.has(h) {
		return nil
	}
	delete(c.keptNoneSinceMarker, h.ProducerID)
	return kept
}

func (c *thinCopy) removesMarker(h *batch.Header, b []byte) bool {
	marker, err := batch.ParseMarker(*h, b)
	if err != nil || marker.Type != batch.Commit || !c.pass.removable.Contains(h.BaseOffset) {
		return false
	}
	return c.keptNoneSinceMarker[h.ProducerID] && h.BaseOffset < c.lastMarkers[h.ProducerID]
}

func (c *thinCopy) withoutRemovable(h *batch.Header, b []byte) []byte {
	removable := c.pass.removable
	if removable.Count(h.BaseOffset, h.NextOffset()) == 0 {
		return b
	}
	kept, reduced := retainRecords(h, b, func(r *batch.Record) bool { return !removable.Contains(r.Offset) })
	c.removedAny = c.removedAny || reduced
	return kept
}
