package queuehost

import "slices"

// A session outlasts a leader epoch, and a verdict names only an offset. So if this broker leads again and redelivers a
// record to the same session, an accept may still come from the earlier run, and must not cover the copies that were
// sent since (sharepartition/coalesce.go). A session therefore passes the unsettled runs of an ended partition to the
// next one.

// unsettledRuns returns the offsets of the runs that an ended partition has begun or inherited, and not seen end.
func (p *partition) unsettledRuns() []int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.core == nil {
		return slices.Clone(p.mu.earlierRuns)
	}
	return p.mu.core.UnsettledRuns()
}

// inheritRuns takes over the unsettledRuns of a session's former partition.
func (p *partition) inheritRuns(offsets []int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	offsets = append(offsets, p.mu.earlierRuns...)
	slices.Sort(offsets)
	p.mu.earlierRuns = slices.Compact(offsets) // most sessions bring the same offsets
	if p.mu.core != nil {
		p.noteEarlierRunsLocked()
	}
}

func (p *partition) noteEarlierRunsLocked() {
	for _, offset := range p.mu.earlierRuns {
		p.mu.core.NoteEarlierRun(offset)
	}
	p.mu.earlierRuns = nil
}
