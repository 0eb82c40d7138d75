package partition

import (
	"cmp"
	"errors"
	"io"
	"math"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/superseded"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	// compactFewKeys is how many new keys a compaction keeps in a table. For more, sorting is quicker.
	compactFewKeys = 1 << 17
	// compactRecordsMax bounds the new records of a compaction that sorts, and so its memory, to about 64 MiB. The next
	// compaction takes the rest.
	compactRecordsMax = 1 << 28
	// compactKeysMax bounds the table of a compaction that has no space to sort, at about 50 bytes a key.
	compactKeysMax = 1 << 20
)

var errCannotSort = errors.New("no space or descriptor for sorting keys")

// compaction is a compaction in progress.
type compaction struct {
	p        *Partition
	log      *wal.Log
	settings *Settings
	pace     func(bytes int) error
	was      compacted
	gen      uint64 // of the log
	now      int64

	from, to      int64 // the log's first offset, and the first of the segments that stay as they are
	lastBase, end int64 // the base offset of the log's last batch, and the log end
	covered       int64 // the keys are known up to here
	ripe          int64 // tombstones below this offset are removed

	// What is superseded follows from latest, the offset of each new key's last record, or else is in sorted.
	latest map[superseded.Hash]int64
	hasher superseded.Hasher
	sorted superseded.Set
	number uint64 // of the next record that is copied, as sorted counts

	heads      heads
	txns       cleaner
	epoch      int32  // of the batch before
	erased     int64  // offset after the last removed tombstone
	tombstones bool   // some tombstones stayed that may be removed later
	removed    int    // records
	lastCRC    uint32 // of the batch at lastBase, as it stays

	section, records, packed, out []byte
}

// Compact removes superseded records and expired tombstones, if the settings make that due at now (milliseconds), and
// returns how many. Records without a key stay. It considers only sealed segments below upTo, the high watermark, and
// below the last stable offset. Appends and reads continue; a crash leaves the log unchanged or compacted.
//
// An emptied batch keeps its header if that marks the start of a leader epoch, a producer's last sequences or the log's
// end, so that state remains a function of the log, on followers too.
//
// pace is called with the bytes read since the last call, and may block; its error ends the compaction.
func (p *Partition) Compact(now, upTo int64, pace func(bytes int) error) (removed int, err error) {
	p.compacting.lock()
	defer p.compacting.unlock()
	if removed, err = p.compact(now, upTo, pace, true); errors.Is(err, errCannotSort) {
		return p.compact(now, upTo, pace, false)
	}
	return removed, err
}

// compact is one run. Unless it may sort, it takes only as many keys as its table holds.
func (p *Partition) compact(now, upTo int64, pace func(bytes int) error, sorts bool) (removed int, err error) {
	c, err := p.planCompaction(now, upTo)
	if c == nil || err != nil {
		return 0, err
	}
	c.pace = pace
	// The replacement comes first, so that all passes read the same segments.
	r, err := c.log.NewTailReplacement(uint64(c.from), uint64(c.to-1))
	if errors.Is(err, wal.ErrGone) {
		return 0, nil // retention was quicker
	}
	if err != nil {
		return 0, err
	}
	defer r.Abort()
	c.narrow(r.Segments())
	if err := c.findSuperseded(sorts); err != nil {
		return 0, err
	}
	if err := c.copyTo(r); err != nil {
		return 0, err
	}
	if all := c.log.Segments(); len(all) == 0 || int64(all[0].First) > c.from {
		return 0, nil // retention was quicker, and a pass may have missed records
	}
	err = c.commit(r)
	return c.removed, err
}

// planCompaction returns nil if there is nothing to do yet.
func (p *Partition) planCompaction(now, upTo int64) (*compaction, error) {
	s := p.settings.Load()
	if !s.Compacts || p.pinnedFrom() != math.MaxInt64 || (p.log.Load() == nil && p.leo.Load() == p.logStart.Load()) {
		return nil, nil
	}
	p.upkeep.lock()
	defer p.upkeep.unlock()
	if err := p.usable(); err != nil {
		return nil, err
	}
	stored := p.meta.compacted
	stored.since = p.tombstonesAhead.of(stored.since, now)
	ripe := stored.ripe(now, s.Compaction.DeleteRetention)
	if ripe == 0 && p.meta.done >= p.leo.Load() {
		return nil, nil
	}
	l, err := p.wal()
	if err != nil {
		return nil, err
	}
	overdue, err := p.overdueByTimestamp(l, s.Compaction.LagMax, now)
	if err != nil {
		return nil, err
	}
	// The active segment has ripe tombstones if the log was opened after their compaction: a Roll is not durable.
	if err := p.endOldSegment(l, s, now, max(overdue, ripe)); err != nil {
		return nil, err
	}
	upTo = p.LastStable(upTo)
	c := &compaction{p: p, log: l, settings: s, was: p.meta.compacted, now: now, ripe: ripe, epoch: noEpoch - 1}
	p.mu.Lock()
	c.lastBase, c.end = p.mu.st.lastBase, p.mu.st.end
	p.mu.Unlock()
	if !c.plan(l.Segments(), upTo, overdue > 0) {
		return nil, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	c.gen, c.heads, c.txns = p.mu.gen, newHeads(p.mu.st.producers, c.to), newCleaner(p.mu.st, c.to, upTo)
	return c, nil
}

// plan chooses the segments, and reports whether compaction is due.
func (c *compaction) plan(segments []wal.SegmentInfo, upTo int64, overdue bool) bool {
	if len(segments) == 0 {
		return false
	}
	rules := &c.settings.Compaction
	synced, _ := c.log.Synced()
	c.from = int64(segments[0].First)
	clean, dirty, oldest := int64(0), int64(0), c.now
	for i, s := range segments {
		next := c.end
		if i+1 < len(segments) {
			next = int64(segments[i+1].First)
		} else if !s.Sealed || int64(s.Last) != c.lastBase {
			break
		}
		if next > upTo || s.Last > synced || (rules.LagMin > 0 && c.p.lastAppend(segments[i:]) > c.now-rules.LagMin) {
			break
		}
		c.to = next
		if int64(s.Last) < c.was.done {
			clean += s.Bytes
			continue
		}
		dirty += s.Bytes
		oldest = min(oldest, s.FirstAppend)
	}
	if c.to < c.ripe { // the run would forget the tombstones that it does not reach
		c.ripe = 0
	}
	return c.to > c.from && (c.ripe > 0 || (dirty > 0 &&
		(overdue || float64(dirty) > rules.DirtyRatio*float64(clean+dirty) || (rules.LagMax > 0 && oldest <= c.now-rules.LagMax))))
}

// each calls fn with the batches from an offset on that begin below c.to, until it
// returns false.
func (c *compaction) each(from int64, fn func(h *batch.Header, b []byte) (bool, error)) error {
	r := c.log.NewReader(uint64(from))
	defer r.Close()
	for {
		if c.p.isClosed() {
			return ErrClosed
		}
		rec, err := r.Next()
		if errors.Is(err, io.EOF) || (err == nil && rec.Key >= uint64(c.to)) {
			return nil
		}
		if err != nil {
			return err
		}
		h, err := recordHeader(rec)
		if err != nil {
			return err
		}
		if more, err := fn(&h, rec.Payload); !more || err != nil {
			return err
		}
		if err := c.pace(len(rec.Payload)); err != nil {
			return err
		}
	}
}

// findSuperseded reads the keys: into a table if they are few, and otherwise by sorting them.
func (c *compaction) findSuperseded(sorts bool) error {
	if !sorts {
		return c.scanKeys(compactKeysMax)
	}
	if err := c.scanKeys(compactFewKeys); err != nil || c.covered == c.to {
		return err
	}
	err := c.sortKeys()
	if vfs.Exhausted(err) {
		return errCannotSort
	}
	return err
}

// scanKeys finds each key's last record in the uncompacted part, until it has keysMax. In the compacted part every key
// is unique.
func (c *compaction) scanKeys(keysMax int) error {
	c.latest, c.hasher = map[superseded.Hash]int64{}, superseded.NewHasher()
	c.covered = c.to
	dirty := max(c.was.done, c.from)
	err := c.each(dirty, func(h *batch.Header, b []byte) (bool, error) {
		if len(c.latest) >= cmp.Or(c.settings.Compaction.keysMax, keysMax) {
			c.covered = h.BaseOffset
			return false, nil
		}
		c.heads.see(h)
		c.txns.see(h)
		if section, ok := c.unpack(h, b); ok && !c.txns.isAborted(h) {
			for r := batch.NewReader(*h, section); r.Next(); {
				if rec := r.Record(); rec.Key != nil {
					c.latest[c.hasher.Hash(rec.Key)] = rec.Offset
				}
			}
		}
		return true, nil
	})
	if err != nil || dirty == c.from || !c.heads.wanting() {
		return err
	}
	older := c.heads.older()
	err = c.each(c.from, func(h *batch.Header, _ []byte) (bool, error) {
		older.see(h)
		return h.NextOffset() < dirty, nil
	})
	c.heads.behind(older)
	return err
}

// sortKeys replaces what scanKeys has found, for a log with many new keys. It reads the compacted part too.
func (c *compaction) sortKeys() error {
	finder := superseded.NewFinder(c.p.cfg.FS, c.p.path(keysFile))
	defer finder.Close()
	c.latest, c.covered = nil, c.to
	c.heads.open = c.heads.older().open
	var old uint64 // records in the compacted part
	err := c.each(c.from, func(h *batch.Header, b []byte) (bool, error) {
		if finder.Records()-old >= cmp.Or(c.settings.Compaction.recordsMax, compactRecordsMax) {
			c.covered = h.BaseOffset
			return false, nil
		}
		c.heads.see(h)
		c.txns.see(h)
		if section, ok := c.unpack(h, b); ok {
			aborted := c.txns.isAborted(h)
			for r := batch.NewReader(*h, section); r.Next(); {
				key := r.Record().Key
				if aborted {
					key = nil
				}
				if err := finder.Add(key); err != nil {
					return false, err
				}
			}
		}
		if h.NextOffset() <= c.was.done {
			old = finder.Records()
		}
		return true, nil
	})
	if err != nil {
		return err
	}
	c.sorted, err = finder.Find(old, func(bytes int) error {
		if c.p.isClosed() {
			return ErrClosed
		}
		return c.pace(bytes)
	})
	return err
}

// unpack returns a batch's records, or false to keep it as is: a marker, or an unreadable batch, which consumers skip.
func (c *compaction) unpack(h *batch.Header, b []byte) ([]byte, bool) {
	section := batch.Section(b)
	if h.IsControl() || h.Codec() == batch.None {
		return section, !h.IsControl()
	}
	var err error
	c.section, err = codec.Decompress(c.section[:0], section, h.Codec(), 0)
	return c.section, err == nil
}

// narrow limits the run to the segments that the log lets it replace, which may be fewer than planned.
func (c *compaction) narrow(segments []wal.SegmentInfo) {
	if last := int64(segments[len(segments)-1].Last); last < c.to-1 {
		all := c.log.Segments()
		if i := sort.Search(len(all), func(i int) bool { return int64(all[i].First) > last }); i < len(all) {
			c.to = min(c.to, int64(all[i].First))
		}
	}
	c.from = int64(segments[0].First)
}

// copyTo fills the replacement with what stays.
func (c *compaction) copyTo(r *wal.Replacement) error {
	splits := splitsByAge(r.Segments(), c.settings.Compaction.MergeSpan)
	return c.each(c.from, func(h *batch.Header, b []byte) (bool, error) {
		for ; len(splits) > 0 && h.BaseOffset >= splits[0]; splits = splits[1:] {
			r.Roll()
		}
		b = c.reduce(h, b)
		c.txns.passed(h, b != nil)
		if b == nil {
			return true, nil
		}
		if h.BaseOffset == c.lastBase {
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
			splits, since = append(splits, int64(s.First)), s.FirstAppend
		}
	}
	return splits
}

// reduce returns a batch without the removed records, or nil to remove the whole batch.
func (c *compaction) reduce(h *batch.Header, b []byte) []byte {
	tells := h.LeaderEpoch != c.epoch || c.heads.has(h) || h.BaseOffset == c.lastBase
	c.epoch = h.LeaderEpoch
	if h.IsControl() && !tells && c.dropsMarker(h) {
		return nil
	}
	section, ok := c.unpack(h, b)
	if !ok {
		return b
	}
	before, keeps := c.removed, c.keeps
	if c.txns.isAborted(h) {
		keeps = c.drops
	}
	records, n, latest, err := batch.Retain(c.records[:0], h, section, keeps)
	c.records = records
	switch {
	case err != nil:
		c.removed = before
		return b
	case n == 0 && !tells:
		return nil
	case n == h.Count:
		return b
	}
	use := batch.None
	if n > 0 && h.Codec() != batch.None {
		packed, err := codec.Compress(c.packed[:0], records, h.Codec(), 0)
		c.packed = packed
		if err == nil && len(packed) < len(records) {
			use, records = h.Codec(), packed
		}
	}
	c.out = batch.AppendReduced(c.out[:0], *h, records, use, n, latest)
	return c.out
}

// keeps reports whether a record stays.
func (c *compaction) keeps(rec *batch.Record) bool {
	number := c.number
	c.number++
	if rec.Key == nil {
		return true
	}
	if c.sorted.Has(number) || (c.latest != nil && c.latest[c.hasher.Hash(rec.Key)] > rec.Offset) {
		c.removed++
		return false
	}
	if rec.Value != nil || rec.Offset >= c.covered {
		return true
	}
	// Kafka never removes a log's last record, and some clients read until they see it. Only a deadline overrides that.
	if rec.Offset == c.end-1 && c.settings.Compaction.LagMax <= 0 {
		return true
	}
	if rec.Offset < c.ripe {
		c.removed++
		c.erased = rec.Offset + 1
		return false
	}
	c.tombstones = true
	return true
}

// drops is keeps for the records of aborted transactions.
func (c *compaction) drops(*batch.Record) bool {
	c.number++
	c.removed++
	return false
}

// commit swaps the replacement in. The meta file records removed tombstones before the swap, compacted records after.
func (c *compaction) commit(r *wal.Replacement) error {
	p := c.p
	p.upkeep.lock()
	defer p.upkeep.unlock()
	if err := p.markDirty(); err != nil {
		return err
	}
	p.mu.Lock()
	cut := c.gen != p.mu.gen
	p.mu.Unlock()
	if cut {
		c.removed = 0
		return nil
	}
	m := p.meta
	if c.removed > 0 {
		if c.erased > m.erased {
			m.erased = c.erased
			if err := p.writeMeta(m); err != nil {
				return err
			}
		}
		if c.erased > 0 {
			if err := p.endInheritedTxns(); err != nil {
				return err
			}
		}
		if err := p.forgetAborted(c.txns.spent); err != nil {
			return err
		}
		err := r.Commit()
		if errors.Is(err, wal.ErrGone) {
			c.removed = 0
			return nil // retention was quicker
		}
		if errors.Is(err, wal.ErrPoisoned) {
			return p.fail(err)
		}
		if err != nil {
			return err
		}
		closeCursors(p.takeCursors())
		c.updateState()
		p.discarded()
	}
	m.done = max(m.done, c.covered)
	if c.ripe > 0 || m.tombstones == 0 {
		m.tombstones, m.since = 0, 0
		if c.tombstones {
			m.tombstones, m.since = m.done, c.now
		}
	}
	if err := p.writeMeta(m); err != nil {
		return err
	}
	// A checkpoint that ends within the replaced segments no longer matches the log.
	return p.checkpoint(1)
}

// updateState makes the state describe the log's last batch as it has stayed, and a checkpoint due.
func (c *compaction) updateState() {
	p := c.p
	p.change.lock()
	defer p.change.unlock()
	p.sinceCkpt = max(p.sinceCkpt, 1)
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.lastBase < c.to && p.mu.st.lastBase == c.lastBase {
		p.mu.st.lastCRC = c.lastCRC
	}
}
