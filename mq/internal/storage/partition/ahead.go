package partition

import "github.com/vivarium-go/vivarium/wal"

// A clock that was ahead, and has been corrected, leaves stored times in the future. They would hold up retention and
// compaction until their dates. So a time that is certainly no earlier than the true one stands in for each. Nothing is
// rewritten, because it may be the present clock that is wrong.

// datedAhead reports whether a stored time lies in the future.
func datedAhead(stored, now int64) bool { return stored > now+warnAhead }

// standIn remembers when a stored time was first seen to lie in the future.
type standIn struct{ stored, seen int64 }

// of returns a stored time, or what stands in for it.
func (s *standIn) of(stored, now int64) int64 {
	if !datedAhead(stored, now) {
		return stored
	}
	if s.stored != stored || s.seen > now {
		*s = standIn{stored, now}
	}
	return s.seen
}

// lastAppend returns the time of the last append to the first of some segments, which reach to the log's end. For one
// in the future stands that of a later append: the wal begins a segment when the clock goes back. The caller holds
// upkeep.
func (p *Partition) lastAppend(segments []wal.SegmentInfo) int64 {
	now := p.cfg.Clock.Now()
	if !datedAhead(segments[0].LastAppend, now) {
		return segments[0].LastAppend
	}
	for i := 1; i < len(segments); i++ {
		if !datedAhead(segments[i].LastAppend, now) {
			return min(segments[i].FirstAppend, segments[i].LastAppend)
		}
	}
	return p.appendAhead.of(segments[len(segments)-1].LastAppend, now)
}

// firstExpired is expired for the first of some segments, which reach to the log's end.
func (p *Partition) firstExpired(l *wal.Log, segments []wal.SegmentInfo, next, cutoff int64) (bool, error) {
	if last := p.lastAppend(segments); last != segments[0].LastAppend && last < cutoff {
		return true, nil
	}
	return p.expired(l, &segments[0], next, cutoff)
}
