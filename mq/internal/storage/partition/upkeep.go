package partition

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/wal"
)

// checkpointBytes is how much is appended between checkpoints: what an unclean
// start has to replay at most, twice that for a truncation.
const checkpointBytes = 32 << 20

// DeleteRecordsBefore raises the log start offset (KIP-107), durably, and frees
// the segments that are wholly below it. An offset at or below the log start
// changes nothing; one above the log end is ErrOffsetOutOfRange. The caller keeps
// it at or below the high watermark.
func (p *Partition) DeleteRecordsBefore(offset int64) error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	return p.raiseStart(offset)
}

// raiseStart is DeleteRecordsBefore under upkeep.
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
	// There is something in the log, so the directory exists and only upkeep
	// changes meta any more, but for the mark that the first change makes.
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

// saveProducers writes a checkpoint before batches go: a replay would no longer find
// their producers. A failure keeps nothing from being freed, since the disk may be full.
func (p *Partition) saveProducers() {
	p.change.lock()
	due := len(p.state().producers) > 0 && p.checkpoints != p.state().end
	if due {
		p.sinceCkpt = max(p.sinceCkpt, 1) // what was replayed is not counted
	}
	p.change.unlock()
	if !due {
		return
	}
	if err := p.checkpoint(1); err != nil {
		p.cfg.Logger.Warn("a checkpoint failed", "dir", p.cfg.Dir, "err", err)
	}
}

// markDirty makes the mark of a changed log, if it is not there.
func (p *Partition) markDirty() error {
	p.change.lock()
	defer p.change.unlock()
	_, err := p.touch(0)
	return err
}

// free gives back segments below the batch that contains offset. The last batch
// stays, whatever offset is, since it tells the latest leader epoch. So does what is pinned.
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

// ApplyRetention raises the log start offset over whole segments that the
// settings no longer keep: while the log is larger than RetentionBytes without
// them, or when everything in them and before is older than RetentionMillis at
// now (milliseconds). The segment being appended to goes by its age alone, and is
// freed when it is full. What is not below upTo, the high watermark, stays. It
// returns the log start offset.
func (p *Partition) ApplyRetention(now, upTo int64) (int64, error) {
	return p.applyRetention(true, now, upTo)
}

// ApplySizeRetention is ApplyRetention that removes nothing for its age. It still ends an old segment.
func (p *Partition) ApplySizeRetention(now, upTo int64) (int64, error) {
	return p.applyRetention(false, now, upTo)
}

func (p *Partition) applyRetention(byAge bool, now, upTo int64) (int64, error) {
	s := p.settings.Load()
	p.upkeep.lock()
	defer p.upkeep.unlock()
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
		if next > min(upTo, end) || (!large && (!byAge || s.RetentionMillis <= 0)) {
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

// memorySegmentBytes is how large the segments of a log in memory are at most:
// records go by whole segments, and there what has not gone is missed elsewhere.
const memorySegmentBytes = 4 << 20

// segmentBytes is the size of a segment that the settings ask for.
func (p *Partition) segmentBytes(s *Settings) int64 {
	n := s.SegmentBytes
	if p.inMemory && (n == 0 || n > memorySegmentBytes) {
		n = memorySegmentBytes
	}
	return n
}

// grownMin is after how many bytes at least retention is due again, be the segments
// as short as they may.
const grownMin = 1 << 20

// RetentionDue reports whether a segment's worth was appended since it last did, so
// that ApplyRetention may find something to free.
func (p *Partition) RetentionDue() bool {
	n := p.segmentBytes(p.settings.Load())
	n = cmp.Or(n, wal.SegmentBytesDefault)
	if p.grown.Load() < max(n, grownMin) {
		return false
	}
	p.grown.Store(0)
	return true
}

// Checkpoint writes the state to disk if enough was appended since the last time
// that replaying it would take long, and lets go of readers' positions. It is to
// be called every few seconds; most calls do next to nothing.
func (p *Partition) Checkpoint() error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	closeCursors(p.takeCursors())
	return p.checkpoint(checkpointBytes)
}

// checkpoint writes the state if at least atLeast bytes were appended since the
// last time. It holds change only to encode the state, not to write it; upkeep
// keeps truncations away meanwhile.
func (p *Partition) checkpoint(atLeast int64) error {
	p.change.lock()
	if err := p.usable(); err != nil || p.sinceCkpt < atLeast || p.sinceCkpt == 0 {
		p.change.unlock()
		return err
	}
	b, end := p.state().encode(), p.state().end
	p.sinceCkpt = 0
	p.change.unlock()
	return p.writeState(b, end)
}

// Unsettled is how many bytes were appended or recovered since the last Settle. A start
// after a kill may have to read them.
func (p *Partition) Unsettled() int64 { return p.unsettled.Load() }

// Settle syncs the log and writes checkpoints of it and of the state, so that a start after
// a kill reads none of the batches that it has now.
func (p *Partition) Settle() error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	l := p.log.Load()
	if err := p.usable(); p.unsettled.Swap(0) == 0 || err != nil || l == nil {
		return err
	}
	if err := l.Checkpoint(); err != nil {
		return p.fail(err)
	}
	p.change.lock()
	p.sinceCkpt = max(p.sinceCkpt, 1) // what was replayed is not counted
	p.change.unlock()
	return p.checkpoint(1)
}
