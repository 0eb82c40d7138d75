package partition

import (
	"errors"
	"io"
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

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
func (p *Partition) endOldSegment(l *wal.Log, s *Settings, now, due int64) error {
	if !p.times.rollDue(l.Segments(), s.segmentAge(), now, due) {
		return nil
	}
	if err := l.Roll(); err != nil {
		return p.fail(err)
	}
	return nil
}

// CaughtUp tells the log of a follower that it has copied batches which the leader got some time ago.
func (p *Partition) CaughtUp() { p.caughtUpEnd.Store(p.leo.Load()) }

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
func (p *Partition) overdueByTimestamp(l *wal.Log, lagMax, now int64) (int64, error) {
	p.mu.Lock()
	at := position{p.mu.gen, p.meta.done}
	p.mu.Unlock()
	inherited := min(p.caughtUpEnd.Load(), p.leo.Load())
	if lagMax <= 0 || at.offset >= inherited {
		return 0, nil
	}

	if d := &p.times.firstDirty; !d.known || d.at != at {
		h, err := headerAt(l, at.offset)
		if errors.Is(err, io.EOF) {
			return 0, nil
		}
		if err != nil {
			return 0, err
		}
		*d = firstDirty{at, true, h.MaxTimestamp}
		if d.timestamp == batch.NoTimestamp {
			d.timestamp = math.MaxInt64
		}
	}
	if p.times.firstDirty.timestamp > now-lagMax {
		return 0, nil
	}
	return inherited, nil
}
