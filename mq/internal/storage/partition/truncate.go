package partition

import (
	"fmt"

	"github.com/vivarium-go/vivarium/wal"
)

// A follower removes the records that its leader does not have, and other records then take their offsets. Invariant:
// after a crash at any point, no file describes a removed record as part of the log.
//
//  1. The files beside the log are lowered to the new end: ages, meta, inherited producers and checkpoints.
//  2. The wal is truncated.
//  3. The state is rebuilt by a replay, and published as a new generation.

// TruncateTo durably removes every batch that ends above offset, for a follower in the given epoch. It returns the new
// log end, which is below offset if that lies inside a batch. An offset at or above the log end only drops the epochs
// without records.
func (p *Partition) TruncateTo(epoch int32, offset int64) (int64, error) {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	p.changeMu.lock()
	defer p.changeMu.unlock()
	if err := p.checkRole("truncate", epoch, false); err != nil {
		return p.leo.Load(), err
	}
	if offset < 0 {
		return p.leo.Load(), fmt.Errorf("%w: truncation to %d", ErrOffsetOutOfRange, offset)
	}

	if offset >= p.leo.Load() {
		p.mu.Lock()
		p.mu.st.dropEmptyEpochs()
		p.mu.Unlock()
		return p.leo.Load(), nil
	}
	if offset <= p.logStart.Load() {
		return offset, p.startAt(offset, p.state().producersBelow(offset))
	}
	if err := p.truncate(offset); err != nil {
		return p.leo.Load(), p.fail(err)
	}
	return p.leo.Load(), nil
}

// TruncateFullyAndStartAt durably empties the log of a follower in the given epoch, and lets it begin at offset, which
// is usually the leader's log start.
//
// erased is the leader's Erased, since the log will be filled with batches that lack the same tombstones.
//
// producers is the result of the leader's ProducersBelow, or nil if it sent none.
func (p *Partition) TruncateFullyAndStartAt(epoch int32, offset, erased int64, producers []byte) error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	p.changeMu.lock()
	defer p.changeMu.unlock()
	if err := p.checkRole("truncate", epoch, false); err != nil {
		return err
	}
	if offset < 0 {
		return fmt.Errorf("%w: truncation to %d", ErrOffsetOutOfRange, offset)
	}
	if err := p.startAt(offset, p.leadersProducers(offset, producers)); err != nil || erased == p.meta.erased {
		return err
	}

	m := p.meta
	m.erased = erased
	if !p.exists { // the first append writes it
		p.meta = m
		p.erased.Store(erased)
		return nil
	}
	if err := p.writeMeta(m); err != nil {
		return p.fail(err)
	}
	return nil
}

// truncate cuts the log at an offset above its start and below its end.
func (p *Partition) truncate(offset int64) error {
	l, err := p.prepareWrite(0)
	if err != nil {
		return err
	}
	keep, end, err := lastBatchBelow(l, offset)
	if err != nil {
		return err
	}
	if keep < 0 {
		start := min(offset, p.logStart.Load())
		return p.startAt(start, p.state().producersBelow(start))
	}

	logStart := min(p.logStart.Load(), end)
	if err := p.lowerMeta(logStart, end); err != nil {
		return err
	}
	if err := p.dir.saveInherited(p.state().producersBelow(logStart)); err != nil {
		return err
	}
	if err := p.checkpoints.dropAbove(end); err != nil {
		return err
	}

	if err := l.TruncateAfter(uint64(keep)); err != nil {
		return err
	}

	first, _ := l.First()
	st, err := p.rebuild(l, int64(first), end)
	if err != nil {
		return err
	}
	st.raiseStart(logStart)
	p.replaceState(st, logStart)
	return nil
}

// lastBatchBelow returns base and end of the last batch that ends at or below
// offset, -1 if there is none.
func lastBatchBelow(l *wal.Log, offset int64) (base, end int64, err error) {
	for at := offset; at > 0; at = base {
		key, ok, err := l.Floor(uint64(at - 1))
		if err != nil {
			return 0, 0, err
		}
		if !ok {
			break
		}
		base = int64(key)
		h, err := headerAt(l, base)
		if err != nil {
			return 0, 0, err
		}
		if h.NextOffset() <= offset {
			return base, h.NextOffset(), nil
		}
	}
	return -1, 0, nil
}

// startAt empties the log and lets it begin at offset, with the producers of earlier batches. If there is neither a
// directory nor such a producer, it leaves the disk to the first append.
func (p *Partition) startAt(offset int64, before inherited) error {
	if p.exists || len(before.producers) > 0 {
		l, err := p.prepareWrite(0)
		if err == nil {
			err = p.dir.saveInherited(before)
		}
		if err == nil {
			err = p.lowerMeta(offset, 0)
		}
		if err == nil {
			err = p.checkpoints.dropAbove(-1)
		}
		if err == nil {
			err = l.Reset(uint64(offset))
		}
		if err == nil && p.meta.logStart < offset {
			m := p.meta
			m.logStart = offset
			err = p.writeMeta(m)
		}
		if err != nil {
			return p.fail(err)
		}
	}

	st := p.newState(offset)
	st.inherit(before)
	p.replaceState(st, offset)
	return nil
}

// lowerMeta lowers the stored log start, ages and progress of compaction, before the log is truncated to end.
// Otherwise, after a crash, the new records at those offsets would count as deleted or compacted.
func (p *Partition) lowerMeta(start, end int64) error {
	if err := p.ages.truncate(end); err != nil {
		return err
	}
	m := p.meta
	m.logStart = min(m.logStart, start)
	m.compacted = m.compacted.cut(end)
	if m == p.meta {
		return nil
	}
	return p.writeMeta(m)
}

// replaceState publishes what a truncation left.
func (p *Partition) replaceState(st *state, logStart int64) {
	p.mu.Lock()
	p.mu.st = st
	p.cutPinsLocked(st)
	p.mu.gen++
	p.mu.forgot++
	p.mu.hw = min(p.mu.hw, st.end)
	cursors := p.mu.cursors
	p.mu.cursors = nil
	p.mu.pending.truncate(st.end)

	p.syncedEnd.Store(min(p.syncedEnd.Load(), st.end))
	if st.lastBase < 0 {
		p.syncedEnd.Store(st.end)
	}
	p.logStart.Store(logStart)
	p.leo.Store(st.end)
	p.mu.Unlock()

	closeCursors(cursors)
	p.discarded()
}
