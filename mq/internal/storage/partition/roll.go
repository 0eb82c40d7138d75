package partition

import "github.com/vivarium-go/vivarium/wal"

// segmentAge is the age in milliseconds at which the active segment is sealed; 0 or less: none. It is segment.ms, or
// less if max.compaction.lag.ms requires that, since only sealed segments are compacted.
func (s *Settings) segmentAge() int64 {
	age := s.SegmentMillis
	if rules := &s.Compaction; s.Compacts && rules.LagMax > 0 {
		// The segment's last record must be LagMin old when its first is LagMax old. The floor of a tenth avoids tiny
		// segments where the two settings are close.
		if lag := max(rules.LagMax-rules.LagMin, rules.LagMax/10, 1); age <= 0 || lag < age {
			age = lag
		}
	}
	return age
}

// activeSegment is the active segment, with the time from which its age counts.
type activeSegment struct {
	id    uint64
	since int64
}

// rollDue reports whether the active segment is to be sealed: its first append is age milliseconds old, or it holds an
// offset below sealBelow. An age of 0 or less is no limit.
func (t *segmentTimes) rollDue(segments []wal.SegmentInfo, age, now, sealBelow int64) bool {
	if len(segments) == 0 || segments[len(segments)-1].Sealed {
		return false
	}

	active := &segments[len(segments)-1]
	if active.ID != t.active.id {
		t.active = activeSegment{active.ID, min(active.FirstAppend, now)} // the clock may have been set back
	}
	return (age > 0 && now-t.active.since >= age) || int64(active.First) < sealBelow
}

// rollIfDue seals the active segment if that is due. The caller holds upkeepMu.
func (t *segmentTimes) rollIfDue(l *wal.Log, s *Settings, now, sealBelow int64) error {
	if !t.rollDue(l.Segments(), s.segmentAge(), now, sealBelow) {
		return nil
	}
	if err := l.Roll(); err != nil {
		return t.fail(err)
	}
	return nil
}
