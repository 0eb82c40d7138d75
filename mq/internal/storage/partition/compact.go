package partition

import (
	"errors"
	"math"

	"github.com/vivarium-go/vivarium/wal"
)

// A compacted topic needs only the last record of each key. Invariant: a replay of the compacted log gives the same
// leader epochs, producers and log end, so a replica that copies it later needs no other file.
//
//  1. planCompaction chooses sealed segments below the last stable offset, and copies what the run needs of the state.
//  2. The run finds the last record of each key, and writes what stays to new segments (compaction.go). Appends go on.
//  3. commitCompaction replaces the old segments in one step, unless the log was truncated meanwhile.
//
// A tombstone is removed delete.retention.ms after the values before it. A follower that missed it would keep the
// value, so fetch responses carry Partition.Erased, and a follower whose log ends below that copies the log anew.
// compact_txns.go has the rules for transactions.

// Compact removes superseded records and expired tombstones, if the settings make that due at now (milliseconds), and
// returns how many. Records without a key stay. It considers only sealed segments below upTo, the high watermark, and
// below the last stable offset. Appends and reads continue; a crash leaves the log unchanged or compacted.
//
// An emptied batch keeps its header if that marks the start of a leader epoch, a producer's last sequences or the log's
// end, so that state remains a function of the log, on followers too.
//
// pace is called with the bytes read since the last call, and may block; its error ends the compaction.
func (p *Partition) Compact(now, upTo int64, pace func(bytes int) error) (removed int, err error) {
	p.compactMu.lock()
	defer p.compactMu.unlock()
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
	err = p.commitCompaction(c, r)
	return c.removed, err
}

// planCompaction returns nil if there is nothing to do yet.
func (p *Partition) planCompaction(now, upTo int64) (*compaction, error) {
	s := p.settings.Load()
	unusedAndEmpty := p.log.Load() == nil && p.leo.Load() == p.logStart.Load()
	if !s.Compacts || p.pinnedFrom() != math.MaxInt64 || unusedAndEmpty {
		return nil, nil
	}

	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	if err := p.usable(); err != nil {
		return nil, err
	}

	stored := p.meta.compacted
	stored.since = p.times.tombstonesAhead.of(stored.since, now)
	expiredBelow := stored.expiredBelow(now, s.Compaction.DeleteRetention)
	if expiredBelow == 0 && p.meta.done >= p.leo.Load() {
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
	// Expired tombstones may be in the active segment after a restart, because a Roll is not durable.
	if err := p.endOldSegment(l, s, now, max(overdue, expiredBelow)); err != nil {
		return nil, err
	}

	upTo = p.LastStable(upTo)
	c := &compaction{dir: &p.dir, closed: p.isClosed, log: l, settings: s, was: p.meta.compacted, now: now, expiredBelow: expiredBelow, epoch: noEpoch - 1}
	p.mu.Lock()
	c.lastBase, c.end = p.mu.st.lastBase, p.mu.st.end
	p.mu.Unlock()
	if !c.plan(l.Segments(), &p.times, upTo, overdue > 0) {
		return nil, nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	c.gen, c.lastBatches, c.txns = p.mu.gen, newLastBatches(p.mu.st.producers, c.to), newTxnCleaner(p.mu.st, c.to, upTo)
	return c, nil
}

// commitCompaction swaps the replacement in. The meta file gets the removed tombstones before the swap, and the
// progress after it, so that a crash in between errs on the safe side.
func (p *Partition) commitCompaction(c *compaction, r *wal.Replacement) error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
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
		if err := p.forgetAborted(c.txns.removedAborts); err != nil {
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
		p.updateLastBatch(c)
		p.discarded()
	}

	m.done = max(m.done, c.covered)
	if c.expiredBelow > 0 || m.tombstones == 0 {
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

// updateLastBatch gives the state the checksum that the log's last batch has after a compaction, and makes a checkpoint
// due.
func (p *Partition) updateLastBatch(c *compaction) {
	p.changeMu.lock()
	defer p.changeMu.unlock()
	p.sinceCheckpoint = max(p.sinceCheckpoint, 1)
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.lastBase < c.to && p.mu.st.lastBase == c.lastBase {
		p.mu.st.lastCRC = c.lastCRC
	}
}

// forgetAborted forgets the aborted transactions whose markers are about to be removed, in the checkpoints too. Their
// records are gone already. A consumer that was told of such a transaction would never see its end, and would skip the
// producer's later records.
func (p *Partition) forgetAborted(markers []int64) error {
	if len(markers) == 0 {
		return nil
	}
	p.changeMu.lock()
	p.mu.Lock()
	p.mu.st.txns.forgetAborted(markers)
	p.mu.forgot++
	p.mu.Unlock()
	p.sinceCheckpoint++ // makes a checkpoint due
	p.changeMu.unlock()
	return p.checkpoints.dropAbove(-1)
}
