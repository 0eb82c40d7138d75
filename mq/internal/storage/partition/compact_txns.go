package partition

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A compaction reads the log twice. The first pass collects the keys, and shows each batch to see. The second pass
// copies the batches that stay, and shows each batch to noteCopied.

// txnCleaner has the facts by which a compaction removes aborted batches (isAborted) and markers (dropMarkerIfExpired,
// in compaction_copy.go). All those transactions have ended, since compaction stays below the last stable offset.
//
// Aborted records are removed, and supersede nothing. A marker is removed when no batch of its transaction is left and
// the producer has a later marker. Even then it stays for as long as a tombstone would. Otherwise a follower that has
// the records but not yet the marker would consider the transaction open for ever.
type txnCleaner struct {
	aborted          map[int64][]abortedTxn // by producer, in order
	lastMarkerOffset map[int64]int64        // each producer's last replicated marker, as far as it is known
	knownProducers   map[int64]bool         // the log's current producers; recovery needs their last markers
	removedAborts    []int64                // the abort markers that are removed
	// keepsBatchOfTxn has an entry for each producer whose transaction is being copied, until the copy reaches its
	// marker. The entry is true if a batch of that transaction stays.
	keepsBatchOfTxn map[int64]bool
}

// newTxnCleaner prepares for a compaction of the offsets below end.
func newTxnCleaner(st *state, end, lastStable int64) txnCleaner {
	c := txnCleaner{
		aborted: map[int64][]abortedTxn{}, lastMarkerOffset: map[int64]int64{},
		knownProducers: map[int64]bool{}, keepsBatchOfTxn: map[int64]bool{},
	}
	for _, a := range st.txns.aborted {
		if a.First < end {
			c.aborted[a.Producer] = append(c.aborted[a.Producer], a)
		}
	}
	for id, p := range st.producers {
		c.knownProducers[id] = true
		if p.markerOffset < lastStable {
			c.lastMarkerOffset[id] = p.markerOffset
		}
	}
	return c
}

// see records the offset of a marker during the first pass.
func (c *txnCleaner) see(h *batch.Header) {
	if h.IsControl() {
		c.lastMarkerOffset[h.ProducerID] = max(c.lastMarkerOffset[h.ProducerID], h.BaseOffset)
	}
}

// abortedTxnOf returns the aborted transaction that a batch is part of, or that a marker ends.
func (c *txnCleaner) abortedTxnOf(h *batch.Header) (abortedTxn, bool) {
	all := c.aborted[h.ProducerID]
	i, _ := slices.BinarySearchFunc(all, h.BaseOffset, func(a abortedTxn, at int64) int { return cmp.Compare(a.marker, at) })
	if i == len(all) || !h.IsTransactional() || h.BaseOffset < all[i].First {
		return abortedTxn{}, false
	}
	return all[i], true
}

// isAborted reports whether a batch holds aborted records.
func (c *txnCleaner) isAborted(h *batch.Header) bool {
	_, aborted := c.abortedTxnOf(h)
	return aborted && !h.IsControl()
}

// noteCopied takes note of the next batch of the copy, and of whether it stays.
func (c *txnCleaner) noteCopied(h *batch.Header, stays bool) {
	switch {
	case h.IsControl():
		delete(c.keepsBatchOfTxn, h.ProducerID)
	case h.IsTransactional():
		c.keepsBatchOfTxn[h.ProducerID] = stays || c.keepsBatchOfTxn[h.ProducerID]
	}
}
