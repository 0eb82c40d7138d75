package partition

import (
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/wal"
)

// This is the second pass of a compaction, which copies what stays into new segments. The first pass (compaction.go)
// has read the keys below keysScannedTo, and so knows which records are superseded by a later one with the same key.
// The copy leaves out:
//
//   - superseded records, and those of aborted transactions;
//   - tombstones below expiredBelow, the offset up to which delete.retention.ms has passed;
//   - transaction markers below expiredBelow, once an earlier compaction has removed their transactions' batches.
//
// The pass leaves these results in the compaction:
//
//	removed         the number of removed records and markers
//	erased          the offset after the last tombstone or marker that has expired
//	keptTombstones  a tombstone or marker has stayed that a later compaction may remove
//	lastCRC         the new checksum of the log's last batch

// beforeFirstBatch differs from every leader epoch, so that the first batch of a copy counts as beginning an epoch.
const beforeFirstBatch = noEpoch - 1

// copyTo writes the batches that stay to r, the segments that will replace the compacted ones.
func (c *compaction) copyTo(r *wal.Replacement) error {
	splits := splitsByAge(r.Segments(), c.settings.Compaction.MergeSpan)
	return c.each(c.from, func(h *batch.Header, b []byte) (more bool, _ error) {
		for ; len(splits) > 0 && h.BaseOffset >= splits[0]; splits = splits[1:] {
			r.Roll()
		}

		b = c.reduce(h, b)
		c.txns.noteCopied(h, b != nil)
		if b == nil {
			return true, nil
		}
		if h.BaseOffset == c.lastBase { // the log's last batch
			kept, err := batch.ParseHeader(b)
			if err != nil {
				return false, err
			}
			c.lastCRC = kept.CRC
		}
		return true, r.Append(wal.Record{Key: uint64(h.BaseOffset), Payload: b})
	})
}

// splitsByAge returns the first offsets of the segments that must not be merged with those before them, because the
// appends would span more than span milliseconds. With a span of 0 there are none.
func splitsByAge(segments []wal.SegmentInfo, span int64) (splits []int64) {
	since := segments[0].FirstAppend
	for _, s := range segments[1:] {
		if span > 0 && s.LastAppend-since > span {
			splits = append(splits, int64(s.First))
			since = s.FirstAppend
		}
	}
	return splits
}

// needsHeader reports whether a replay of the log needs the next batch even without its records: to know where a leader
// epoch begins, to detect a producer's duplicates by its last batches, or to know the log end.
func (c *compaction) needsHeader(h *batch.Header) bool {
	beginsEpoch := h.LeaderEpoch != c.epoch // that of the previous batch
	endsLog := h.BaseOffset == c.lastBase
	// An idempotent batch that the first pass has not reached may be among its producer's last ones.
	unscannedIdempotent := h.BaseOffset >= c.keysScannedTo && h.BaseSequence >= 0
	return beginsEpoch || c.lastBatches.has(h) || endsLog || unscannedIdempotent
}

// reduce returns a batch without the removed records, or nil to remove the whole batch.
func (c *compaction) reduce(h *batch.Header, b []byte) []byte {
	needsHeader := c.needsHeader(h)
	c.epoch = h.LeaderEpoch
	if h.IsControl() && !needsHeader {
		dropped := c.dropMarkerIfExpired(h)
		if dropped {
			return nil
		}
	}

	uncompressed, ok := c.unpack(h, b)
	if !ok { // a marker or an unreadable batch
		return b
	}
	removedBefore := c.removed
	keeps := c.keeps
	if c.txns.isAborted(h) {
		keeps = c.drops
	}
	records, n, maxTimestamp, err := batch.Retain(c.records[:0], h, uncompressed, keeps)
	c.records = records
	switch {
	case err != nil: // an undecodable batch stays whole
		c.removed = removedBefore
		return b
	case n == 0 && !needsHeader:
		return nil
	case n == h.Count:
		return b
	}

	// Rebuild the batch with the n records that stay, compressed if that makes it smaller.
	outCodec := batch.None
	if n > 0 && h.Codec() != batch.None {
		packed, err := codec.Compress(c.packed[:0], records, h.Codec(), 0)
		c.packed = packed
		if smaller := err == nil && len(packed) < len(records); smaller {
			outCodec = h.Codec()
			records = packed
		}
	}
	c.out = batch.AppendReduced(c.out[:0], *h, records, outCodec, n, maxTimestamp)
	return c.out
}

// keeps reports whether a record stays, and counts it if not. It must see every record once, in log order.
func (c *compaction) keeps(rec *batch.Record) bool {
	number := c.nextRecordNumber
	c.nextRecordNumber++
	if rec.Key == nil {
		return true
	}
	// The first pass has left its result in one of two forms: the numbers of the superseded records, counted in log
	// order, or the last offset of each key.
	if c.supersededNumbers.Has(number) || (c.lastOffsetOfKey != nil && c.lastOffsetOfKey[c.hasher.Hash(rec.Key)] > rec.Offset) {
		c.removed++
		return false
	}

	isTombstone := rec.Value == nil
	if !isTombstone || rec.Offset >= c.keysScannedTo {
		return true
	}
	// Kafka never removes a log's last record, and some clients read until they see it. Only max.compaction.lag.ms
	// overrides that.
	if rec.Offset == c.end-1 && c.settings.Compaction.LagMax <= 0 {
		return true
	}
	if rec.Offset < c.expiredBelow {
		c.removed++
		c.erased = rec.Offset + 1
		return false
	}
	c.keptTombstones = true
	return true
}

// drops takes the place of keeps for the records of aborted transactions, and removes them all.
func (c *compaction) drops(*batch.Record) bool {
	c.nextRecordNumber++
	c.removed++
	return false
}

// dropMarkerIfExpired reports whether a transaction marker is removed, and counts it if so. A marker stays while a
// batch of its transaction does. So does a current producer's last marker, which recovery needs.
func (c *compaction) dropMarkerIfExpired(h *batch.Header) bool {
	t := &c.txns
	// sawTxnBatch: this copy has met batches of the marker's transaction. keptTxnBatch: one of them has stayed.
	keptTxnBatch, sawTxnBatch := t.keepsBatchOfTxn[h.ProducerID]
	mayBeProducersLast := t.knownProducers[h.ProducerID] && t.lastMarkerOffset[h.ProducerID] <= h.BaseOffset
	if keptTxnBatch || mayBeProducersLast {
		return false
	}
	// The marker waits like a tombstone. If this run has removed its transaction's batches, the wait starts now.
	if sawTxnBatch || h.BaseOffset >= c.expiredBelow {
		c.keptTombstones = true
		return false
	}
	if _, aborted := t.abortedTxnOf(h); aborted {
		t.removedAborts = append(t.removedAborts, h.BaseOffset)
	}
	c.removed++
	c.erased = h.BaseOffset + 1
	return true
}
