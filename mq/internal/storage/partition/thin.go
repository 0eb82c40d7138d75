package partition

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
)

// One unfinished job keeps a queue's log start from advancing, however many finished jobs follow it. So thinning
// removes records from the middle of a log. The leader is told which offsets no queue needs any more. A follower is
// told the leader's gaps, which are the offsets that the leader's log lacks, and removes the same records.
//
// Invariant: every other record stays at its offset, with the outcome of its transaction, and a replay gives the same
// leader epochs, producers' sequences and log end. A pass has three steps:
//
//  1. measure finds out how many bytes of each segment can be removed (thin_measure.go).
//  2. chooseRun picks a run: a few neighbouring segments.
//  3. rewrite copies what stays of them (thin_copy.go), and commit swaps the copy in. Appends and reads go on.

// Thinner thins one log. One goroutine at a time makes passes.
type Thinner struct {
	store       *logStore
	live        *liveState
	checkpoints *Checkpointer
	cursors     *cursorCache
	pins        *pinSet // held by backups, which need the log unchanged
	lastStable  func(hw int64) int64

	gaps          atomic.Pointer[foundGaps] // as of the last pass; nil unless that was a leader's
	passRequested atomic.Bool               // another pass is due, however small the log is
	measured      map[uint64]*measurement   // by the id of the segment; guarded by compactMu
}

// foundGaps holds for one generation of the log, since new records take the offsets that a truncation has freed.
type foundGaps struct {
	offsets    intervals.Set
	generation uint64
}

func (th *Thinner) segmentBytes() int64 {
	return cmp.Or(th.store.segmentBytes(th.store.settings.Load()), wal.SegmentBytesDefault)
}

// Requested reports whether a rewrite or another replica has asked for another pass since the last call.
func (th *Thinner) Requested() bool { return th.passRequested.Swap(false) }

// Due reports whether a pass may have work. AsLeader removes nothing until that frees a segment, so small logs need no
// such passes.
func (th *Thinner) Due() bool {
	if th.live.leo.Load() == th.live.logStart.Load() {
		return false
	}
	l, err := th.store.wal()
	if err != nil {
		return false
	}
	return th.Requested() || l.Size() >= th.segmentBytes()/2
}

// Gaps returns the offsets that the passes of a leader have found missing from the log. The caller must not change
// them. Gaps makes another pass due: a new leader knows none yet, and a follower is asked when its leader has new ones.
func (th *Thinner) Gaps() intervals.Set {
	th.passRequested.Store(true)
	if gaps := th.gaps.Load(); gaps != nil && gaps.generation == th.generation() {
		return gaps.offsets
	}
	return nil
}

// ThinPass is one attempt to thin a log. After an error or a crash the log is either unchanged or thinned.
type ThinPass struct {
	th         *Thinner
	budget     packfs.Budget // paces the I/O, and reserves disk space
	generation uint64        // of the log at Begin; each truncation or move raises it
	stableEnd  int64         // the last stable offset at Begin
	// Recheck, unless it is nil, returns the finished records once more, when a copy is ready. The copy is discarded if
	// a reader has come meanwhile, since that reader may have begun to work on the records. Later readers must wait
	// until the pass calls release.
	Recheck func() (finished batch.Selection, release func())

	log       *wal.Log
	limit     int64 // the batches from this offset on keep their headers
	removable intervals.Set
}

// Begin begins a pass over the records that are committed now. The pass does nothing if the log is truncated meanwhile.
func (th *Thinner) Begin(highWatermark func() int64, budget packfs.Budget) *ThinPass {
	generation := th.generation()
	return &ThinPass{th: th, budget: budget, generation: generation, stableEnd: th.lastStable(highWatermark())}
}

func (th *Thinner) generation() uint64 {
	th.live.mu.Lock()
	defer th.live.mu.Unlock()
	return th.live.generation
}

// AsLeader rewrites a run of segments that are at least half unneeded. It waits until all such segments together free a
// segment's worth of bytes. It leaves the records before the first needed one to DeleteRecordsBefore, which is cheaper.
// If it returns true, more may be left.
func (p *ThinPass) AsLeader(unneeded intervals.Set) (rewritten bool, err error) {
	if len(unneeded) > 0 && unneeded[0].From <= p.th.live.logStart.Load() {
		unneeded = unneeded[1:]
	}

	return p.removeOffsets(unneeded, func() ([]thinSegment, error) {
		segments, err := p.measureAsLeader(roughly) // may underestimate the segments that are less than half removable
		if err != nil {
			return nil, err
		}

		worthwhile := func(s thinSegment) bool { return 2*s.freed >= s.Bytes }
		freedMin := p.th.segmentBytes()
		return chooseRun(segments, worthwhile, freedMin, p.th.segmentBytes()), nil
	})
}

// measureAsLeader is measure, and adds to the gaps that followers get. The earlier gaps stay, since a pass reads only
// some segments, and erasure may replace one before the followers have asked.
func (p *ThinPass) measureAsLeader(how precision) ([]thinSegment, error) {
	th := p.th
	known := th.gaps.Load()
	if newLeader := known == nil || known.generation != p.generation; newLeader {
		th.measured = nil // as a follower, the log may have copied gaps since it was measured
		known = new(foundGaps)
	}
	segments, err := p.measure(how)
	if err != nil {
		return nil, err
	}
	offsets := known.offsets.Union(th.gapsOf(segments)).Without(intervals.Of(0, th.live.logStart.Load()))
	th.gaps.Store(&foundGaps{offsets, p.generation})
	return segments, nil
}

// AsFollower rewrites a run of segments that have records in the leader's gaps. As a safeguard it removes only records
// that the callback finished also selects. It calls finished only if it has found such a segment. If
// AsFollower returns true, more may be left.
func (p *ThinPass) AsFollower(gaps intervals.Set, finished func() batch.Selection) (rewritten bool, err error) {
	p.th.gaps.Store(nil) // only a leader reports gaps

	return p.removeOffsets(gaps, func() ([]thinSegment, error) {
		segments, err := p.measure(exactly)
		if err != nil || !slices.ContainsFunc(segments, thinSegment.hasRemovable) {
			return nil, err
		}

		// Apply the safeguard, and measure what is left. The next pass tries again what is not finished yet, unless
		// that means to read the records again.
		selection := finished()
		if len(selection.Candidates) == 0 {
			p.th.passRequested.Store(true)
		}
		if p.removable, err = p.confirm(segments, selection); err != nil {
			return nil, err
		}
		segments, err = p.measure(exactly)
		const freedMin = 1
		return chooseRun(segments, thinSegment.hasRemovable, freedMin, p.th.segmentBytes()), err
	})
}

func intersect(a, b intervals.Set) intervals.Set { return a.Without(b.Complement()) }

// removeOffsets removes offsets from the segments that choose returns. It sets p.removable before it calls choose.
func (p *ThinPass) removeOffsets(offsets intervals.Set, choose func() ([]thinSegment, error)) (rewritten bool, err error) {
	store := p.th.store
	store.compactMu.lock()
	defer store.compactMu.unlock()
	if err := store.usable(); err != nil || p.stableEnd <= 0 || p.interrupted() {
		return false, err
	}
	if err := p.setRemovable(offsets); err != nil {
		return false, p.failure(err)
	}

	run, err := choose()
	if err != nil || len(run) == 0 {
		return false, p.failure(err)
	}
	if run, err = p.fitToSpace(run); err != nil {
		return false, err
	}
	if err := p.rewrite(run); err != nil {
		return false, p.failure(err)
	}
	return true, nil
}

// failure returns the error that the caller of a pass gets.
func (p *ThinPass) failure(err error) error {
	if errors.Is(err, wal.ErrPoisoned) {
		return p.th.store.fail(err)
	}
	if errors.Is(err, wal.ErrGone) { // a deletion, a truncation, a backup or a new reader came between
		return nil
	}
	return err
}

// interrupted reports whether the log was truncated since Begin, or is pinned. A backup holds the queues' progress as
// of its start, and so needs records that have been finished since.
func (p *ThinPass) interrupted() bool {
	return p.th.generation() != p.generation || p.th.pins.any()
}

// setRemovable opens the log, and limits the offsets to those that the pass may remove. The last stable batch keeps its
// header, so that neither a reader nor a truncation finds the log ending in a gap.
func (p *ThinPass) setRemovable(offsets intervals.Set) (err error) {
	if p.log, err = p.th.store.wal(); err != nil || len(offsets) == 0 {
		return err
	}
	lastStable, found, err := p.log.Floor(uint64(p.stableEnd - 1)) // where that batch begins
	if err != nil || !found {
		return err
	}
	p.limit = int64(lastStable)
	p.removable = intersect(offsets, intervals.Of(p.th.live.logStart.Load(), p.stableEnd))
	return nil
}

// runSegmentsMax bounds how many full segments one rewrite reads.
const runSegmentsMax = 8

// chooseRun returns the first selected segment with some of its neighbours, or nil if all selected segments together
// free less than freedMin. Small neighbours are merged in, or each rewrite would leave another file.
func chooseRun(segments []thinSegment, selected func(thinSegment) bool, freedMin, segmentBytes int64) []thinSegment {
	freed := int64(0)
	for _, s := range segments {
		if selected(s) {
			freed += s.freed
		}
	}
	if freed < freedMin {
		return nil
	}
	small := func(s thinSegment) bool { return s.Sealed && s.Bytes < segmentBytes/8 }

	first := slices.IndexFunc(segments, selected)
	end := first + 1
	read := segments[first].Bytes
	written := read - segments[first].freed
	for ; end < len(segments) && read < runSegmentsMax*segmentBytes && written < segmentBytes; end++ {
		s := segments[end]
		cheapToMerge := small(s) && 2*written+s.Bytes <= read // the copy stays within half of what is read
		if !selected(s) && !cheapToMerge {
			break
		}
		read += s.Bytes
		written += s.Bytes - s.freed
	}

	// Merge a small predecessor too, if that at most doubles what is read.
	if first > 0 && small(segments[first-1]) && segments[first-1].Bytes <= read {
		first--
	}
	return segments[first:end]
}

// fullDiskCopyMax is the largest copy that thinning tries on a full disk, where small writes can draw on a reserve.
const fullDiskCopyMax = 1 << 20

// fitToSpace returns the run if there is space for its copy. Otherwise it returns the segment that frees the most, if
// little stays of that: only thinning can free a disk that has filled up behind an unfinished record.
func (p *ThinPass) fitToSpace(run []thinSegment) ([]thinSegment, error) {
	kept := int64(0)
	for _, s := range run {
		kept += s.Bytes - s.freed
	}
	err := p.budget.Reserve(kept)
	if err == nil {
		return run, nil
	}

	best := slices.MaxFunc(run, func(a, b thinSegment) int { return cmp.Compare(a.freed, b.freed) })
	if best.Bytes-best.freed > fullDiskCopyMax {
		return nil, err
	}
	return []thinSegment{best}, nil
}

// rewrite replaces neighbouring segments with a copy that lacks the removable records.
func (p *ThinPass) rewrite(run []thinSegment) error {
	if err := p.th.store.markDirty(); err != nil {
		return err
	}

	r, err := p.beginReplacement(run)
	if err != nil {
		return err
	}
	defer r.Abort()

	old := r.Segments()
	batches := Range{int64(old[0].First), int64(old[len(old)-1].Last) + 1}
	c := p.newCopy(batches)
	if err := c.fill(r); err != nil {
		return err
	}
	if !c.removedAny { // the measurements are out of date
		p.th.measured = nil
		return wal.ErrGone // ends the pass without an error; see failure
	}
	if p.Recheck != nil {
		finished, release := p.Recheck()
		defer release()
		if err := p.checkStillFinished(finished, Range{batches.From, c.readTo}); err != nil {
			return err
		}
	}
	return p.commit(r, c)
}

// checkStillFinished returns wal.ErrGone unless all removable records in a range are finished.
func (p *ThinPass) checkStillFinished(finished batch.Selection, within Range) error {
	removed := intersect(p.removable, intervals.Of(within.From, within.End))
	confirmed, err := p.resolve(finished.Without(removed.Complement()), within)
	if err == nil && len(removed.Without(confirmed)) > 0 {
		return wal.ErrGone
	}
	return err
}

// beginReplacement seals and syncs the segments, as a replacement requires.
func (p *ThinPass) beginReplacement(run []thinSegment) (*wal.Replacement, error) {
	last := run[len(run)-1]
	if last.Sealed {
		if err := p.log.Sync(); err != nil {
			return nil, err
		}
		return p.log.NewTailReplacement(run[0].First, last.Last)
	}

	if err := p.log.Roll(); err != nil {
		return nil, err
	}
	return p.log.NewTailReplacement(run[0].First, wal.KeyMax)
}

// commit swaps the replacement in.
func (p *ThinPass) commit(r *wal.Replacement, c *thinCopy) error {
	th := p.th
	th.store.upkeepMu.lock()
	defer th.store.upkeepMu.unlock()
	if p.interrupted() {
		return wal.ErrGone
	}

	th.pruneTimeIndex(c.batches, c.written)
	// The last checkpoint may end with a batch that is removed now, which would make it unusable.
	if err := th.checkpoints.writeNow(); err != nil {
		return err
	}
	if err := r.Commit(); err != nil {
		return err
	}

	th.cursors.closeIdle()
	th.passRequested.Store(true)
	th.store.notifyDiscard()
	return nil
}

// pruneTimeIndex leaves a range of offsets only as many entries as its remaining bytes call for.
func (th *Thinner) pruneTimeIndex(within Range, bytes int64) {
	th.store.changeMu.lock()
	defer th.store.changeMu.unlock()
	th.live.mu.Lock()
	defer th.live.mu.Unlock()

	st := th.live.state
	byOffset := func(e indexEntry, offset int64) int { return cmp.Compare(e.Offset, offset) }
	first, _ := slices.BinarySearchFunc(st.timeIndex, within.From, byOffset)
	end, _ := slices.BinarySearchFunc(st.timeIndex, within.End, byOffset)

	entriesNeeded := int(bytes/st.indexEvery + 1)
	stride := max((end-first)/entriesNeeded, 1)
	var kept []indexEntry
	for i := first; i < end; i += stride {
		kept = append(kept, st.timeIndex[i])
	}
	st.timeIndex = slices.Replace(st.timeIndex, first, end, kept...)
}
