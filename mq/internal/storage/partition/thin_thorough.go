package partition

import (
	"errors"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// AsLeader frees space, and leaves finished records wherever their removal would free little. So that their bytes leave
// the disk in any case, a leader now and then walks through its whole log with Thoroughly. That also removes the
// records which only their content shows to be finished, and so may have to read all segments.

// ErrThinningInterrupted says that a deletion, a truncation, a backup or a new reader has stopped a pass.
var ErrThinningInterrupted = errors.New("thinning was interrupted")

// ThinnedAll is the offset that Thoroughly returns at the end of the log.
const ThinnedAll = math.MaxInt64

// Thoroughly removes all unneeded records from a few segments, beginning with the one that has the offset from. It
// returns where the next pass continues, or ThinnedAll. After an error that is from.
func (p *ThinPass) Thoroughly(from int64, unneeded batch.Selection) (next int64, _ error) {
	store := p.th.store
	store.compactMu.lock()
	defer store.compactMu.unlock()
	if err := store.usable(); err != nil {
		return from, err
	}
	if p.interrupted() {
		return from, ErrThinningInterrupted
	}
	if unneeded.IsEmpty() || p.stableEnd <= 0 {
		return ThinnedAll, nil
	}

	next, err := p.thinSegmentsFrom(from, unneeded)
	switch {
	case errors.Is(err, wal.ErrGone):
		return from, ErrThinningInterrupted
	case err != nil:
		return from, p.failure(err)
	case next >= p.stableEnd:
		return ThinnedAll, nil
	}
	return next, nil
}

// thinSegmentsFrom does the work of Thoroughly.
func (p *ThinPass) thinSegmentsFrom(from int64, unneeded batch.Selection) (next int64, err error) {
	if p.log, err = p.th.store.wal(); err != nil {
		return 0, err
	}
	window := p.windowAt(from)
	offsets, err := p.resolve(unneeded, window)
	if err != nil {
		return 0, err
	}
	if err := p.setRemovable(offsets); err != nil {
		return 0, err
	}
	segments, err := p.measureAsLeader(exactly)
	if err != nil {
		return 0, err
	}

	const freedMin = 1
	run := chooseRun(segments, thinSegment.hasRemovable, freedMin, p.th.segmentBytes())
	if run == nil {
		return window.End, nil
	}
	fitting, err := p.fitToSpace(run)
	if err != nil {
		return 0, err
	}
	if err := p.rewrite(fitting); err != nil {
		return 0, err
	}
	if _, err := p.measureAsLeader(exactly); err != nil { // finds the new gaps, for the followers
		return 0, err
	}

	if len(fitting) < len(run) {
		return from, nil
	}
	after := slices.IndexFunc(segments, func(s thinSegment) bool { return s.First > run[len(run)-1].First })
	if after < 0 {
		return window.End, nil
	}
	return min(int64(segments[after].First), window.End), nil
}

// windowAt returns the stable offsets of up to runSegmentsMax segments, from the one that has an offset.
func (p *ThinPass) windowAt(offset int64) Range {
	infos := p.log.Segments()
	for len(infos) > 1 && int64(infos[1].First) <= offset {
		infos = infos[1:]
	}
	window := Range{0, p.stableEnd}
	if len(infos) > 0 {
		window.From = int64(infos[0].First)
	}
	if len(infos) > runSegmentsMax {
		window.End = min(window.End, int64(infos[runSegmentsMax].First))
	}
	return window
}

// resolve returns the offsets in a range at which the log has no record that is not selected. The range begins with a
// segment. A batch that cannot be decoded stays.
func (p *ThinPass) resolve(selection batch.Selection, within Range) (intervals.Set, error) {
	selection = selection.Without(intervals.Of(within.From, within.End).Complement())
	if len(selection.Candidates) == 0 {
		return selection.Offsets, nil
	}

	var kept intervals.Set
	readTo := within.From
	err := eachBatch(p.log, within, p.th.store.isClosed, p.budget.Pace, func(h *batch.Header, b []byte) (bool, error) {
		readTo = h.NextOffset()
		if h.IsControl() || selection.Candidates.Count(h.BaseOffset, h.NextOffset()) == 0 { // thinCopy judges the markers
			return true, nil
		}
		kept = appendUnselected(kept, selection, h, b)
		return true, nil
	})
	judged := selection.Candidates.Without(kept).Without(intervals.From(readTo))
	return selection.Offsets.Union(judged), err
}

// appendUnselected appends the offsets of a batch's records that are not selected.
func appendUnselected(kept intervals.Set, selection batch.Selection, h *batch.Header, b []byte) intervals.Set {
	whole := intervals.Of(h.BaseOffset, h.NextOffset())
	section, err := uncompressed(h, b)
	if err != nil {
		return kept.Union(whole)
	}
	r := batch.NewReader(*h, section)
	for r.Next() {
		if record := r.Record(); !selection.Has(&record) {
			kept = kept.Append(record.Offset, record.Offset+1)
		}
	}
	if r.Err() != nil {
		return kept.Union(whole)
	}
	return kept
}

// confirm returns the removable offsets that are finished too. It reads only the first few segments that have such
// offsets, since one rewrite takes no more.
func (p *ThinPass) confirm(segments []thinSegment, finished batch.Selection) (confirmed intervals.Set, _ error) {
	finished = finished.Without(p.removable.Complement())
	if len(finished.Candidates) == 0 {
		return finished.Offsets, nil
	}

	found := 0
	for i := 0; i < len(segments) && found < runSegmentsMax; i++ {
		if !segments[i].hasRemovable() {
			continue
		}
		offsets, err := p.resolve(finished, segments[i].offsets)
		if err != nil {
			return nil, err
		}
		confirmed = confirmed.Union(offsets)
		if len(offsets.Without(p.th.measured[segments[i].ID].gaps)) > 0 {
			found++
		}
	}
	return confirmed, nil
}
