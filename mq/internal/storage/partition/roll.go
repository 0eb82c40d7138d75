package partition

import "github.com/vivarium-go/vivarium/wal"

// segmentAge is the age in milliseconds at which the active segment is sealed; 0 or less: none.
func (s *Settings) segmentAge() int64 {
	age := s.SegmentMillis
	if rules := &s.Compaction; s.Compacts && rules.LagMax > 0 {
		// The segment's last record must be LagMin old when its first is LagMax old.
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
// offset below due. An age of 0 or less is no limit.
func (t *segmentTimes) rollDue(segments []wal.SegmentInfo, age, now, due int64) bool {
	if len(segments) == 0 || segments[len(segments)-1].Sealed {
		return false
	}

	active := &segments[len(segments)-1]
	if active.ID != t.active.id {
		t.active = activeSegment{active.ID, min(active.FirstAppend, now)} // the clock may have been set back
	}
	return (age > 0 && now-t.active.since >= age) || int64(active.First) < due
}

// endOldSegment seals the active segment if that is due. The caller holds upkeepMu.
func (t *segmentTimes) endOldSegment(l *wal.Log, s *Settings, now, due int64) error {
	if !t.rollDue(l.Segments(), s.segmentAge(), now, due) {
		return nil
	}
	if err := l.Roll(); err != nil {
		return t.fail(err)
	}
	return nil
}
