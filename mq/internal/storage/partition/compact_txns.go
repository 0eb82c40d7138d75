package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// cleaner decides, for a compaction, about what belongs to transactions. All of them
// have ended: the compaction stays below the last stable offset.
//
// The records of aborted ones go, and never stand for the last value of their key. A
// marker goes when nothing is left of its transaction and the producer has a later
// one, in its time, as a tombstone does: a follower may have read the records and not
// the marker yet, and would take the transaction for an open one.
type cleaner struct {
	aborted map[int64][]abortedTxn // by producer, in order
	last    map[int64]int64        // the last marker of each producer that is replicated, as far as it is known
	known   map[int64]bool         // producers of the state: it is to be found again, so their last marker stays
	open    map[int64]bool         // producers with batches whose marker has not come yet in the copy, and whether any of them stays
	spent   []int64                // the markers that go, of aborted transactions
}

func newCleaner(st *state, to, upTo int64) cleaner {
	c := cleaner{aborted: map[int64][]abortedTxn{}, last: map[int64]int64{}, known: map[int64]bool{}, open: map[int64]bool{}}
	for _, a := range st.txns.aborted {
		if a.First < to {
			c.aborted[a.Producer] = append(c.aborted[a.Producer], a)
		}
	}
	for id, p := range st.producers {
		c.known[id] = true
		if p.marker < upTo {
			c.last[id] = p.marker
		}
	}
	return c
}

// see takes the next batch of what is new.
func (c *cleaner) see(h *batch.Header) {
	if h.IsControl() {
		c.last[h.ProducerID] = max(c.last[h.ProducerID], h.BaseOffset)
	}
}

// ending returns the aborted transaction that a batch is part of, or that a marker ends.
func (c *cleaner) ending(h *batch.Header) (abortedTxn, bool) {
	all := c.aborted[h.ProducerID]
	i, _ := slices.BinarySearchFunc(all, h.BaseOffset, func(a abortedTxn, at int64) int { return int(min(max(a.marker-at, -1), 1)) })
	if i == len(all) || !h.IsTransactional() || h.BaseOffset < all[i].First {
		return abortedTxn{}, false
	}
	return all[i], true
}

// isAborted says whether a batch has records that do not count.
func (c *cleaner) isAborted(h *batch.Header) bool {
	_, aborted := c.ending(h)
	return aborted && !h.IsControl()
}

// passed takes note of the next batch of the copy, and of whether it stays.
func (c *cleaner) passed(h *batch.Header, stays bool) {
	switch {
	case h.IsControl():
		delete(c.open, h.ProducerID)
	case h.IsTransactional():
		c.open[h.ProducerID] = stays || c.open[h.ProducerID]
	}
}

// dropsMarker says whether a marker goes.
func (c *compaction) dropsMarker(h *batch.Header) bool {
	t := &c.txns
	stays, begun := t.open[h.ProducerID]
	if stays || (t.known[h.ProducerID] && t.last[h.ProducerID] <= h.BaseOffset) {
		return false
	}
	if begun || h.BaseOffset >= c.ripe {
		c.tombstones = true
		return false
	}
	if _, aborted := t.ending(h); aborted {
		t.spent = append(t.spent, h.BaseOffset)
	}
	c.removed++
	c.erased = h.BaseOffset + 1
	return true
}

// forgetAborted forgets transactions whose markers are about to go, on disk too: a
// reader that was told of one would take later records of the producer for aborted.
// Their own records have gone before.
func (p *Partition) forgetAborted(markers []int64) error {
	if len(markers) == 0 {
		return nil
	}
	p.change.lock()
	p.mu.Lock()
	t := &p.mu.st.txns
	t.aborted = slices.DeleteFunc(t.aborted, func(a abortedTxn) bool {
		_, spent := slices.BinarySearch(markers, a.marker)
		return spent
	})
	p.mu.forgot++
	p.mu.Unlock()
	p.sinceCkpt++ // there is something to write
	p.change.unlock()
	return p.dropCheckpoints(-1)
}
