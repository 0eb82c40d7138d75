package partition

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/wal"
)

// DeleteRecordsBefore raises the log start offset (KIP-107), durably, and frees
// the segments that are wholly below it. An offset at or below the log start
// changes nothing; one above the log end is ErrOffsetOutOfRange. The caller keeps
// it at or below the high watermark.
func (p *Partition) DeleteRecordsBefore(offset int64) error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	return p.raiseStart(offset)
}

// raiseStart does the work of DeleteRecordsBefore. The caller holds upkeepMu.
func (p *Partition) raiseStart(offset int64) error {
	if err := p.usable(); err != nil {
		return err
	}
	if offset <= p.logStart.Load() {
		return nil
	}
	if end := p.leo.Load(); offset > end {
		return fmt.Errorf("%w: records before %d to be deleted, log end %d", ErrOffsetOutOfRange, offset, end)
	}

	// Once the partition is marked as dirty, upkeepMu alone guards meta.
	if err := p.markDirty(); err != nil {
		return err
	}
	m := p.meta
	m.logStart = offset
	if err := p.writeMeta(m); err != nil {
		return fmt.Errorf("partition %s: %w", p.cfg.Dir, err)
	}

	p.mu.Lock()
	p.logStart.Store(offset)
	if p.mu.st.raiseStart(offset) {
		p.mu.forgot++
	}
	p.mu.Unlock()
	defer p.discarded()

	l, err := p.wal()
	if err != nil {
		return err
	}
	p.saveProducers()
	return p.free(l, offset)
}

// free deletes the segments below the batch that contains offset. It keeps pinned segments, and always the last batch,
// which holds the latest leader epoch.
func (p *Partition) free(l *wal.Log, offset int64) error {
	key, ok, err := l.Floor(uint64(min(offset, p.pinnedFrom())))
	if err != nil || !ok {
		return err
	}
	if last, ok := l.Last(); ok {
		key = min(key, last)
	}
	closeCursors(p.takeCursors()) // they may hold segments
	if err := l.TruncateBefore(key); err != nil {
		if errors.Is(err, wal.ErrPoisoned) {
			return p.fail(err)
		}
		return err
	}
	return nil
}

// ApplyRetention raises the log start over whole segments, and returns it. The oldest segment is deleted if the rest of
// the log still has RetentionBytes, or if all its records are older than RetentionMillis at now, in milliseconds.
//
// The active segment expires by age only, and its file is freed once it is full. Records from upTo on, which is the
// high watermark, stay.
func (p *Partition) ApplyRetention(now, upTo int64) (int64, error) {
	return p.applyRetention(true, now, upTo)
}

// ApplySizeRetention is ApplyRetention that removes nothing for its age. It still ends an old segment.
func (p *Partition) ApplySizeRetention(now, upTo int64) (int64, error) {
	return p.applyRetention(false, now, upTo)
}

func (p *Partition) applyRetention(byAge bool, now, upTo int64) (int64, error) {
	s := p.settings.Load()
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	if (s.RetentionBytes <= 0 && s.RetentionMillis <= 0) || p.leo.Load() == p.logStart.Load() {
		return p.logStart.Load(), p.usable()
	}

	l, err := p.wal()
	if err != nil {
		return p.logStart.Load(), err
	}
	if err := p.endOldSegment(l, s, now, 0); err != nil {
		return p.logStart.Load(), err
	}

	start, end := p.logStart.Load(), p.leo.Load()
	segments := l.Segments()
	size := l.Size()
	for i := range segments {
		next, large := end, false
		if i+1 < len(segments) {
			next, large = int64(segments[i+1].First), s.RetentionBytes > 0 && size-segments[i].Bytes >= s.RetentionBytes
		}
		mayExpire := byAge && s.RetentionMillis > 0
		if next > min(upTo, end) || (!large && !mayExpire) {
			break
		}
		if !large {
			old, err := p.firstExpired(l, segments[i:], next, now-s.RetentionMillis)
			if err != nil {
				err = errors.Join(err, p.raiseStart(start))
				return p.logStart.Load(), err
			}
			if !old {
				break
			}
			if next > start {
				p.warnOfEarlyExpiry(s, &segments[i], now)
			}
		}
		size -= segments[i].Bytes
		start = max(start, next)
	}

	if err := p.raiseStart(start); err != nil {
		return p.logStart.Load(), err
	}
	return p.logStart.Load(), nil
}

// grownMin is the least growth after which retention is due again, however small the segments are.
const grownMin = 1 << 20

// RetentionDue reports whether the log has grown by a segment since RetentionDue last returned true. ApplyRetention may
// then find something to free.
func (p *Partition) RetentionDue() bool {
	n := p.segmentBytes(p.settings.Load())
	n = cmp.Or(n, wal.SegmentBytesDefault)
	if p.grown.Load() < max(n, grownMin) {
		return false
	}
	p.grown.Store(0)
	return true
}
