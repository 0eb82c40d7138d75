package partition

import (
	"cmp"
	"errors"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/superseded"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// One run of compaction reads the chosen segments twice. Invariant: it removes a value only if it has seen a later
// record with the same key, or if the value's transaction was aborted.
//
//  1. plan chooses the segments. Those that no earlier run has covered are called dirty.
//  2. The first pass, findSuperseded, reads the keys, and finds the last record of each.
//  3. The second pass, copyTo, writes the records that stay to new segments (compaction_copy.go).
//
// The first pass tries up to three methods. What exceeds the limit of the last one is left to the next run.
//
//	method                      limit               used
//	scanKeys, a map in memory   compactFewKeys      first
//	sortKeys, a file on disk    compactRecordsMax   if the map has reached its limit
//	scanKeys again              compactKeysMax      if sorting gets no disk space or no descriptor

const (
	// compactFewKeys is how many dirty keys a compaction keeps in a map. For more, sorting is quicker.
	compactFewKeys = 1 << 17
	// compactRecordsMax bounds the dirty records of a compaction that sorts, and so its memory, to about 64 MiB.
	compactRecordsMax = 1 << 28
	// compactKeysMax bounds the map of a compaction that has no space to sort, at about 50 bytes a key.
	compactKeysMax = 1 << 20
)

var errCannotSort = errors.New("no space or descriptor for sorting keys")

// compaction is one run of compaction. It reads the wal and fills a replacement, and shares no state with the
// Partition.
type compaction struct {
	dir            *directory  // for the temporary file of sorted keys
	closed         func() bool // reports whether the run must give up
	log            *wal.Log
	settings       *Settings
	pace           func(bytes int) error
	progressBefore compacted // how far earlier runs have come
	gen            uint64    // the log's generation at the start, which a truncation changes
	now            int64

	from, to      int64 // the log's first offset, and the first of the segments that stay as they are
	lastBase, end int64 // the base offset of the log's last batch, and the log end
	keysScannedTo int64 // where the first pass has stopped; below to if it met its limit
	expiredBelow  int64 // tombstones below this offset are removed

	// The first pass leaves its result in one of two forms. scanKeys fills lastOffsetOfKey for the dirty keys. sortKeys
	// numbers all records in log order, and fills supersededNumbers.
	lastOffsetOfKey   map[superseded.Hash]int64
	hasher            superseded.Hasher
	supersededNumbers superseded.Set
	nextRecordNumber  uint64 // of the next record that is copied

	// The first pass also shows each batch to these two.
	lastBatches lastBatches // finds each producer's last batches, whose headers stay so that retries are recognized
	txns        txnCleaner  // decides which aborted batches and markers go

	// The second pass keeps these.
	epoch          int32  // the leader epoch of the previous batch
	erased         int64  // offset after the last removed tombstone
	keptTombstones bool   // some tombstones stayed that may be removed later
	removed        int    // records
	lastCRC        uint32 // the checksum of the batch at lastBase after compaction

	section, records, packed, out []byte // scratch
}

// chooseSegments sets [c.from, c.to) to the sealed and synced segments below upTo that are old enough. It returns their
// sizes, and the time of the first append to a dirty one. A segment's First and Last are the base offsets of its first
// and last batch.
func (c *compaction) chooseSegments(segments []wal.SegmentInfo, times *segmentTimes, upTo int64) (cleanBytes, dirtyBytes, dirtySince int64) {
	rules := &c.settings.Compaction
	synced, _ := c.log.Synced()
	c.from = int64(segments[0].First)
	dirtySince = c.now
	for i, s := range segments {
		next := c.end
		if i+1 < len(segments) {
			next = int64(segments[i+1].First)
		} else if !s.Sealed || int64(s.Last) != c.lastBase { // the last segment is active, or does not end at c.end
			break
		}
		if next > upTo || s.Last > synced {
			break
		}
		if rules.LagMin > 0 && times.lastAppend(segments[i:]) > c.now-rules.LagMin {
			break
		}

		c.to = next
		if int64(s.Last) < c.progressBefore.compactedBelow {
			cleanBytes += s.Bytes
			continue
		}
		dirtyBytes += s.Bytes
		dirtySince = min(dirtySince, s.FirstAppend)
	}
	return cleanBytes, dirtyBytes, dirtySince
}

// plan chooses the segments, and reports whether compaction is due. overdue says that max.compaction.lag.ms has passed
// according to the records' timestamps.
func (c *compaction) plan(segments []wal.SegmentInfo, times *segmentTimes, upTo int64, overdue bool) bool {
	if len(segments) == 0 {
		return false
	}
	cleanBytes, dirtyBytes, dirtySince := c.chooseSegments(segments, times, upTo)

	// The tombstones below expiredBelow have outlived delete.retention.ms. A run that removes them also clears the
	// stored note of their age. So a run that cannot reach them all removes none, and leaves that note for the next.
	if c.to < c.expiredBelow {
		c.expiredBelow = 0
	}

	rules := &c.settings.Compaction
	dirtyEnough := float64(dirtyBytes) > rules.DirtyRatio*float64(cleanBytes+dirtyBytes)
	oldEnough := rules.LagMax > 0 && dirtySince <= c.now-rules.LagMax
	due := overdue || dirtyEnough || oldEnough
	hasWork := c.expiredBelow > 0 || (dirtyBytes > 0 && due)
	return c.to > c.from && hasWork
}

// each calls fn with the batches from an offset on that begin below c.to, until it returns false.
func (c *compaction) each(from int64, fn func(h *batch.Header, b []byte) (bool, error)) error {
	return eachBatch(c.log, Range{from, c.to}, c.closed, c.pace, fn)
}

// findSupersededInMemory is the first pass when Compactor.Compact starts over after errCannotSort.
func (c *compaction) findSupersededInMemory() error { return c.scanKeys(compactKeysMax) }

// findSuperseded reads the keys: into a map if they are few, and otherwise by sorting them.
func (c *compaction) findSuperseded() error {
	if err := c.scanKeys(compactFewKeys); err != nil {
		return err
	}
	if c.keysScannedTo == c.to { // all dirty keys have fitted into the map
		return nil
	}

	err := c.sortKeys()
	if vfs.Exhausted(err) {
		return errCannotSort
	}
	return err
}

// scanKeys finds each key's last record in the dirty part, until it has keysMax. In the compacted part every key
// is unique.
func (c *compaction) scanKeys(keysMax int) error {
	c.lastOffsetOfKey = map[superseded.Hash]int64{}
	c.hasher = superseded.NewHasher()
	c.keysScannedTo = c.to
	dirtyFrom := max(c.progressBefore.compactedBelow, c.from)
	err := c.each(dirtyFrom, func(h *batch.Header, b []byte) (bool, error) {
		// Only tests set Compaction.keysMax.
		if len(c.lastOffsetOfKey) >= cmp.Or(c.settings.Compaction.keysMax, keysMax) {
			c.keysScannedTo = h.BaseOffset
			return false, nil
		}
		c.lastBatches.see(h)
		c.txns.see(h)
		if section, ok := c.unpack(h, b); ok && !c.txns.isAborted(h) {
			for r := batch.NewReader(*h, section); r.Next(); {
				if rec := r.Record(); rec.Key != nil {
					c.lastOffsetOfKey[c.hasher.Hash(rec.Key)] = rec.Offset
				}
			}
		}
		return true, nil
	})
	// A producer with few batches in the dirty part may have the rest of its last batches in the compacted part.
	if err != nil || dirtyFrom == c.from || !c.lastBatches.incomplete() {
		return err
	}
	return c.findLastBatchesBelow(dirtyFrom)
}

// findLastBatchesBelow reads the compacted part, for the producers that have too few batches from the offset dirty on.
func (c *compaction) findLastBatchesBelow(dirty int64) error {
	older := c.lastBatches.older()
	err := c.each(c.from, func(h *batch.Header, _ []byte) (bool, error) {
		if h.BaseOffset >= dirty { // the batch follows a gap, and scanKeys has seen it
			return false, nil
		}
		older.see(h)
		return h.NextOffset() < dirty, nil
	})
	c.lastBatches.prepend(older)
	return err
}

// sortKeys replaces what scanKeys has found, for a log with many dirty keys. It reads the compacted part too.
func (c *compaction) sortKeys() error {
	finder := superseded.NewFinder(c.dir.cfg.FS, c.dir.path(keysFile))
	defer finder.Close()
	c.lastOffsetOfKey = nil
	c.keysScannedTo = c.to
	c.lastBatches.forgetSeen() // this scan sees the batches of scanKeys again

	var cleanRecords uint64 // records in the compacted part; only those after them can supersede others
	err := c.each(c.from, func(h *batch.Header, b []byte) (bool, error) {
		if finder.Records()-cleanRecords >= cmp.Or(c.settings.Compaction.recordsMax, compactRecordsMax) {
			c.keysScannedTo = h.BaseOffset
			return false, nil
		}
		c.lastBatches.see(h)
		c.txns.see(h)
		if section, ok := c.unpack(h, b); ok {
			aborted := c.txns.isAborted(h)
			for r := batch.NewReader(*h, section); r.Next(); {
				key := r.Record().Key
				if aborted {
					key = nil // the record gets its number, but supersedes nothing
				}
				if err := finder.Add(key); err != nil {
					return false, err
				}
			}
		}
		if h.NextOffset() <= c.progressBefore.compactedBelow {
			cleanRecords = finder.Records()
		}
		return true, nil
	})
	if err != nil {
		return err
	}

	c.supersededNumbers, err = finder.Find(cleanRecords, func(bytes int) error {
		if c.closed() {
			return ErrClosed
		}
		return c.pace(bytes)
	})
	return err
}

// unpack returns a batch's uncompressed records. It returns false for a marker or an unreadable batch, which stay as
// they are.
func (c *compaction) unpack(h *batch.Header, b []byte) ([]byte, bool) {
	section := batch.Section(b)
	if h.IsControl() || h.Codec() == batch.None {
		return section, !h.IsControl()
	}
	var err error
	c.section, err = codec.Decompress(c.section[:0], section, h.Codec(), 0) // 0: the default size limit
	return c.section, err == nil
}

// limitToSegments narrows [c.from, c.to) to segments, which are those that the wal has agreed to replace. They may be
// fewer than plan chose. c.to then becomes the start of the first segment after them.
func (c *compaction) limitToSegments(segments []wal.SegmentInfo) {
	if last := int64(segments[len(segments)-1].Last); last < c.to-1 { // another segment may begin between last and c.to
		all := c.log.Segments()
		if i := sort.Search(len(all), func(i int) bool { return int64(all[i].First) > last }); i < len(all) {
			c.to = min(c.to, int64(all[i].First))
		}
	}
	c.from = int64(segments[0].First)
}
