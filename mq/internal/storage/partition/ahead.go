package partition

import (
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/wal"
)

// A clock that was ahead, and has been corrected, leaves stored times in the future. They would hold up retention and
// compaction until their dates. So each is replaced, in memory, by a time that is certainly no earlier than the true
// one. Nothing is rewritten on disk, because it may be the present clock that is wrong.

// datedAhead reports whether a stored time lies in the future.
func datedAhead(stored, now int64) bool { return stored > now+warnAhead }

// futureTime remembers when a stored time was first seen to lie in the future.
type futureTime struct{ stored, seen int64 }

// of returns the stored time, or if that lies in the future, the time at which this was first noticed.
func (s *futureTime) of(stored, now int64) int64 {
	if !datedAhead(stored, now) {
		return stored
	}
	if s.stored != stored || s.seen > now {
		*s = futureTime{stored, now}
	}
	return s.seen
}

// segmentTimes tells the ages of a log's segments, and seals the active one when it is old. upkeepMu guards it.
type segmentTimes struct {
	clock *clock.Clock
	fail  func(error) error // see logStore.fail

	active      activeSegment
	appendAhead futureTime // corrects the time of the last append
}

// lastAppend returns the time of the last append to segments[0]. segments must reach to the log's end. If that time
// lies in the future, it returns the time of a later append: the wal begins a new segment when the clock goes back.
func (t *segmentTimes) lastAppend(segments []wal.SegmentInfo) int64 {
	now := t.clock.Read()
	if last := now.Correct(segments[0].LastAppend); !datedAhead(last, now.Now) {
		return last
	}
	for i := 1; i < len(segments); i++ {
		if last := now.Correct(segments[i].LastAppend); !datedAhead(last, now.Now) {
			return min(now.Correct(segments[i].FirstAppend), last)
		}
	}
	return now.Correct(t.appendAhead.of(now.Correct(segments[len(segments)-1].LastAppend), now.Now))
}

// tombstonesSince returns the date from which the waiting tombstones age. The caller holds upkeepMu.
func (co *Compactor) tombstonesSince(now int64) int64 {
	m := co.store.meta.compacted
	if m.tombstonesBelow == 0 {
		return 0
	}

	history := co.store.cfg.Clock.History()
	since := history.Correct(m.tombstonesSince, now)
	if since != m.tombstonesSince && !history.Suspect() {
		// The next slow start may show the same dates, and its correction would postpone these tombstones again.
		co.saveTombstonesSince(min(since, now))
	}
	return history.Correct(co.tombstonesAhead.of(since, now), now)
}

// saveTombstonesSince stores a corrected date. If that fails, the next compaction tries again.
func (co *Compactor) saveTombstonesSince(since int64) {
	if co.store.markDirty() != nil {
		return
	}

	m := co.store.meta
	m.tombstonesSince = since
	_ = co.store.writeMeta(m)
}
