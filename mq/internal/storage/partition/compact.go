package partition

import (
	"errors"
	"io"
	"math"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// A compacted topic needs only the last record of each key. Invariant: a replay of the compacted log gives the same
// leader epochs, producers and log end, so a replica that copies it later needs no other file.
//
//  1. plan chooses sealed segments below the last stable offset, and copies what the run needs of the state.
//  2. The run finds the last record of each key, and writes what stays to new segments (compaction.go). Appends go on.
//  3. commit replaces the old segments in one step, unless the log was truncated meanwhile.
//
// The meta file stores the progress. Say a run at noon compacts up to offset 500, and keeps a tombstone at 420:
//
//	compactedBelow   500   the batches from here on are dirty: no run has read their keys
//	tombstonesBelow  500   the tombstones below this offset wait for delete.retention.ms,
//	tombstonesSince  noon  counted from this time
//
// The first run after that wait may remove the tombstones below 500 (its expiredBelow). It removes the one at 420, and
// stores the next offset, 421, as "erased". A follower whose log ends below erased may have missed a tombstone, and so
// copies the log anew. Transaction markers expire like tombstones (compact_txns.go).

// Compactor plans and commits the compactions of one log. Of the store's locks, compactMu covers a whole run, upkeepMu
// keeps truncations out of plan and commit, and changeMu briefly keeps appends out.
type Compactor struct {
	store       *logStore  // the wal, the meta file and the locks for I/O
	live        *liveState // the state in memory; leo is the log end offset
	checkpoints *Checkpointer
	cursors     *cursorCache
	pins        *pinSet // the offsets that backups still read
	times       *segmentTimes
	lastStable  func(hw int64) int64

	caughtUpEnd atomic.Int64 // the log end at Open or CaughtUp; see overdueByTimestamp

	// upkeepMu guards these fields.
	firstDirty      firstDirty
	tombstonesAhead futureTime // corrects a stored tombstonesSince that lies in the future
}

// Compact removes superseded records and expired tombstones, if the settings make that due at now (milliseconds), and
// returns how many. Records without a key stay. It considers only sealed segments below upTo, the high watermark, and
// below the last stable offset. Appends and reads continue; a crash leaves the log unchanged or compacted.
//
// An emptied batch keeps its header if a replay needs it for the start of a leader epoch, a producer's last sequences
// or the log's end, so that state remains a function of the log, on followers too.
//
// pace is called with the bytes read since the last call, and may block; its error ends the compaction.
func (co *Compactor) Compact(now, upTo int64, pace func(bytes int) error) (removed int, err error) {
	co.store.compactMu.lock()
	defer co.store.compactMu.unlock()
	removed, err = co.compact(now, upTo, pace, (*compaction).findSuperseded)
	if errors.Is(err, errCannotSort) { // no disk space or file descriptor for sorting the keys
		return co.compact(now, upTo, pace, (*compaction).findSupersededInMemory)
	}
	return removed, err
}

// compact makes one run, which reads the keys with findSuperseded.
func (co *Compactor) compact(now, upTo int64, pace func(bytes int) error, findSuperseded func(*compaction) error) (removed int, err error) {
	c, err := co.plan(now, upTo)
	if c == nil || err != nil {
		return 0, err
	}
	c.pace = pace

	// A replacement collects the new segments. It is created before the keys are read, because the wal may agree to
	// replace fewer segments than planned.
	r, err := c.log.NewTailReplacement(uint64(c.from), uint64(c.to-1))
	if errors.Is(err, wal.ErrGone) {
		return 0, nil // retention was quicker
	}
	if err != nil {
		return 0, err
	}
	defer r.Abort()

	c.limitToSegments(r.Segments())
	if err := findSuperseded(c); err != nil {
		return 0, err
	}
	if err := c.copyTo(r); err != nil {
		return 0, err
	}

	if all := c.log.Segments(); len(all) == 0 || int64(all[0].First) > c.from {
		return 0, nil // retention was quicker, and the run may have missed records
	}
	err = co.commit(c, r)
	return c.removed, err
}

// plan prepares a run, and seals the active segment if that is old. It returns nil if there is nothing to do yet.
func (co *Compactor) plan(now, upTo int64) (*compaction, error) {
	s := co.store.settings.Load()
	unopenedAndEmpty := co.store.log.Load() == nil && co.live.leo.Load() == co.live.logStart.Load()
	if !s.Compacts || co.pins.any() || unopenedAndEmpty {
		return nil, nil
	}

	co.store.upkeepMu.lock()
	defer co.store.upkeepMu.unlock()
	if err := co.store.usable(); err != nil {
		return nil, err
	}

	expiredBelow := co.tombstonesExpiredBelow(now, s)
	if expiredBelow == 0 && co.store.meta.compactedBelow >= co.live.leo.Load() { // no tombstone has expired, and nothing is dirty
		return nil, nil
	}

	l, err := co.store.wal()
	if err != nil {
		return nil, err
	}
	overdueBelow, err := co.overdueByTimestamp(l, s.Compaction.LagMax, now)
	if err != nil {
		return nil, err
	}
	// Only sealed segments are compacted, so the active one is sealed if it has batches older than
	// max.compaction.lag.ms, or expired tombstones. It can have the latter after a restart, because sealing is not
	// durable.
	sealBelow := max(overdueBelow, expiredBelow)
	if err := co.times.rollIfDue(l, s, now, sealBelow); err != nil {
		return nil, err
	}

	upTo = co.lastStable(upTo)
	c := &compaction{
		dir: &co.store.dir, closed: co.store.isClosed, log: l, settings: s,
		progressBefore: co.store.meta.compacted, now: now, expiredBelow: expiredBelow, epoch: beforeFirstBatch,
	}
	co.live.mu.Lock()
	c.lastBase = co.live.state.lastBatchOffset
	c.end = co.live.state.end
	co.live.mu.Unlock()

	// The run's own plan method chooses its segments, [c.from, c.to), and decides whether they are worth compacting.
	due := c.plan(l.Segments(), co.times, upTo, overdueBelow > 0)
	if !due {
		return nil, nil
	}

	co.live.mu.Lock()
	defer co.live.mu.Unlock()
	c.gen = co.live.generation                                    // a truncation raises it, which commit notices
	c.lastBatches = newLastBatches(co.live.state.producers, c.to) // the producers' last batches, whose headers must stay
	c.txns = newTxnCleaner(co.live.state, c.to, upTo)
	return c, nil
}

// tombstonesExpiredBelow returns the offset below which tombstones have outlived delete.retention.ms, or 0.
func (co *Compactor) tombstonesExpiredBelow(now int64, s *Settings) int64 {
	progress := co.store.meta.compacted
	progress.tombstonesSince = co.tombstonesSince(now) // the stored time, corrected if a wrong clock wrote it
	return progress.expiredBelow(now, s.Compaction.DeleteRetention)
}

// commit swaps the replacement in, unless the log was truncated since plan. It stores the run's progress last, so that
// a crash only makes the next run repeat work.
func (co *Compactor) commit(c *compaction, r *wal.Replacement) error {
	co.store.upkeepMu.lock()
	defer co.store.upkeepMu.unlock()
	if err := co.store.markDirty(); err != nil { // unrelated to dirty batches: a start after a crash must recover the log
		return err
	}

	co.live.mu.Lock()
	truncated := c.gen != co.live.generation
	co.live.mu.Unlock()
	if truncated {
		c.removed = 0
		return nil
	}

	if c.removed > 0 {
		if err := co.prepareSwap(c); err != nil {
			return err
		}

		err := r.Commit()
		if errors.Is(err, wal.ErrGone) {
			c.removed = 0
			return nil // retention was quicker
		}
		if errors.Is(err, wal.ErrPoisoned) {
			return co.store.fail(err)
		}
		if err != nil {
			return err
		}
		co.cursors.closeIdle() // they were opened on the old segments
		co.updateLastBatch(c)
		co.store.notifyDiscard() // reports that records have left the log
	}

	return co.saveProgress(c)
}

// prepareSwap updates the files beside the log for the tombstones and markers that the run removes. After a crash those
// files may report a removal that has not happened, but they never miss one.
func (co *Compactor) prepareSwap(c *compaction) error {
	if m := co.store.meta; c.erased > m.erased {
		m.erased = c.erased
		if err := co.store.writeMeta(m); err != nil {
			return err
		}
	}
	if c.erased > 0 { // markers may be among what has expired
		if err := co.endInheritedTxns(); err != nil {
			return err
		}
	}
	return co.forgetAborted(c.txns.removedAborts)
}

// endInheritedTxns updates the file of inherited producers, which has the producers' state from batches that the log
// lacks. It clears the transactions that have ended since, because a replay would find them open once compaction has
// removed their markers. The caller holds upkeepMu.
func (co *Compactor) endInheritedTxns() error {
	in := co.store.dir.loadInherited()
	ended := false
	co.live.mu.Lock()
	for id, old := range in.producers {
		if current := co.live.state.producers[id]; old.txnStart >= 0 && (current == nil || current.txnStart != old.txnStart) {
			old.txnStart = -1 // no open transaction
			ended = true
		}
	}
	co.live.mu.Unlock()
	if !ended {
		return nil
	}
	return co.store.dir.saveInherited(in)
}

// forgetAborted forgets the aborted transactions whose markers are about to be removed, in the checkpoints too. Their
// records are gone already. A consumer that was told of such a transaction would never see its end, and would skip the
// producer's later records.
func (co *Compactor) forgetAborted(markers []int64) error {
	if len(markers) == 0 {
		return nil
	}
	co.store.changeMu.lock()
	co.live.mu.Lock()
	co.live.state.txns.forgetAborted(markers)
	co.live.abortedForgetCount++
	co.live.mu.Unlock()
	co.checkpoints.markChanged()
	co.store.changeMu.unlock()
	return co.checkpoints.files.dropAll()
}

// saveProgress stores how far the log is compacted, and which tombstones now wait for delete.retention.ms.
func (co *Compactor) saveProgress(c *compaction) error {
	m := co.store.meta
	m.compactedBelow = max(m.compactedBelow, c.keysScannedTo)
	// One range of tombstones waits for its expiry at a time. If none waits now, those that this run has kept are next.
	waitingRangeRemoved := c.expiredBelow > 0
	if waitingRangeRemoved || m.tombstonesBelow == 0 {
		m.tombstonesBelow = 0
		m.tombstonesSince = 0
		if c.keptTombstones {
			m.tombstonesBelow = m.compactedBelow
			m.tombstonesSince = c.now
		}
	}
	if err := co.store.writeMeta(m); err != nil {
		return err
	}
	// A checkpoint that ends within the replaced segments no longer matches the log.
	return co.checkpoints.writeIfGrownBy(anyChange)
}

// updateLastBatch gives the state the checksum that the log's last batch has after a compaction, and makes a checkpoint
// due.
func (co *Compactor) updateLastBatch(c *compaction) {
	co.store.changeMu.lock()
	defer co.store.changeMu.unlock()
	co.checkpoints.markChanged()
	co.live.mu.Lock()
	defer co.live.mu.Unlock()
	if c.lastBase < c.to && co.live.state.lastBatchOffset == c.lastBase { // the run covered the last batch, and none came since
		co.live.state.lastCRC = c.lastCRC
	}
}

// CaughtUp tells the log of a follower that it has copied batches which the leader got some time ago.
func (co *Compactor) CaughtUp() { co.caughtUpEnd.Store(co.live.leo.Load()) }

// firstDirty caches the timestamp of the first batch that is not compacted.
type firstDirty struct {
	at        position
	known     bool
	timestamp int64
}

// overdueByTimestamp returns the offset below which compaction is overdue according to the records' timestamps, or 0.
// The caller holds upkeepMu.
//
// Compaction normally uses the times of the appends. Those are too late for batches that a follower has copied late, or
// that an earlier release has stored. So the batches that the log had at Open or CaughtUp are also judged by the
// timestamp of the first dirty batch. Later batches are not, or a producer of old records would cause constant
// rewrites.
func (co *Compactor) overdueByTimestamp(l *wal.Log, lagMax, now int64) (int64, error) {
	co.live.mu.Lock()
	at := position{co.live.generation, co.store.meta.compactedBelow}
	co.live.mu.Unlock()
	caughtUpEnd := min(co.caughtUpEnd.Load(), co.live.leo.Load())
	if lagMax <= 0 || at.offset >= caughtUpEnd {
		return 0, nil
	}

	if d := &co.firstDirty; !d.known || d.at != at {
		h, err := headerAt(l, at.offset)
		if errors.Is(err, io.EOF) {
			return 0, nil
		}
		if err != nil {
			return 0, err
		}
		*d = firstDirty{at: at, known: true, timestamp: h.MaxTimestamp}
		if d.timestamp == batch.NoTimestamp {
			d.timestamp = math.MaxInt64 // never overdue
		}
	}
	if co.firstDirty.timestamp > now-lagMax {
		return 0, nil
	}
	return caughtUpEnd, nil
}

// DirtyBytes is the size of the full segments that wait to be compacted.
func (co *Compactor) DirtyBytes() (n int64) {
	l := co.store.log.Load()
	if l == nil || !co.store.settings.Load().Compacts {
		return 0
	}
	co.store.upkeepMu.lock()
	defer co.store.upkeepMu.unlock()
	for _, s := range l.Segments() {
		if s.Sealed && int64(s.Last) >= co.store.meta.compactedBelow {
			n += s.Bytes
		}
	}
	return n
}
