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

// endOldSegment seals the active segment if its first append is old enough, or if it holds an offset below due.
func (p *Partition) endOldSegment(l *wal.Log, s *Settings, now, due int64) error {
	age, segments := s.segmentAge(), l.Segments()
	if len(segments) == 0 || segments[len(segments)-1].Sealed {
		return nil
	}
	active := &segments[len(segments)-1]
	if active.ID != p.active.id {
		p.active = activeSegment{active.ID, min(active.FirstAppend, now)} // the clock may have been set back
	}
	if (age <= 0 || now-p.active.since < age) && int64(active.First) >= due {
		return nil
	}
	if err := l.Roll(); err != nil {
		return p.fail(err)
	}
	return nil
}

// CaughtUp tells the log of a follower that it has copied batches which the leader got some time ago.
func (p *Partition) CaughtUp() { p.inherited.Store(p.leo.Load()) }

// firstDirty caches the timestamp of the first batch that is not compacted.
type firstDirty struct {
	at        position
	known     bool
	timestamp int64
}

// overdueByTimestamp returns the offset below which compaction is overdue although the times of the appends do not say
// so, or 0. Those times are too late for batches that a follower copied late, and for those of earlier releases. So the
// batches that the log had at its Open or at CaughtUp are also judged by the timestamp of the first dirty one. Other
// batches are not, or a producer of old records would have the log rewritten all the time. The caller holds upkeep.
func (p *Partition) overdueByTimestamp(l *wal.Log, lagMax, now int64) (int64, error) {
	p.mu.Lock()
	at := position{p.mu.gen, p.meta.done}
	p.mu.Unlock()
	inherited := min(p.inherited.Load(), p.leo.Load())
	if lagMax <= 0 || at.offset >= inherited {
		return 0, nil
	}
	if d := &p.firstDirty; !d.known || d.at != at {
		h, err := headerAt(l, at.offset)
		if errors.Is(err, io.EOF) {
			return 0, nil
		}
		if err != nil {
			return 0, err
		}
		*d = (firstDirty{at, true, h.MaxTimestamp})
		if d.timestamp == batch.NoTimestamp {
			d.timestamp = math.MaxInt64
		}
	}
	if p.firstDirty.timestamp > now-lagMax {
		return 0, nil
	}
	return inherited, nil
}
