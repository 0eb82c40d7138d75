package partition

import (
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/wal"
)

// A clock that was ahead, and has been corrected, leaves stored times in the future. They would hold up retention and
// compaction until their dates. So each is replaced, in memory, by a time that is certainly no earlier than the true
// one. Nothing is rewritten on disk, because it may be the present clock that is wrong.
//
// The opposite fault, a clock that was behind, is handled by the Correct methods of package clock. They move a time
// that such a clock has stored forward, and every stored time passes through them here.

// skewTolerance is by how many milliseconds two clocks may differ before one of them counts as wrong.
const skewTolerance = 60_000

// datedAhead reports whether a stored time lies in the future.
func datedAhead(stored, now int64) bool { return stored > now+skewTolerance }

// futureTime remembers when a stored time was first seen to lie in the future. The event that it dates had happened by
// then.
type futureTime struct{ stored, seen int64 }

// effective returns the stored time, or if that lies in the future, the time at which this was first noticed.
func (s *futureTime) effective(stored, now int64) int64 {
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
	reading := t.clock.Read()
	if last := reading.Correct(segments[0].LastAppend); !datedAhead(last, reading.Now) {
		return last
	}
	for _, later := range segments[1:] {
		if last := reading.Correct(later.LastAppend); !datedAhead(last, reading.Now) {
			return min(reading.Correct(later.FirstAppend), last)
		}
	}

	// Nothing has been appended since the clock went back.
	newest := reading.Correct(segments[len(segments)-1].LastAppend)
	return reading.Correct(t.appendAhead.effective(newest, reading.Now))
}

// tombstonesSince returns the time from which delete.retention.ms counts for the tombstones that compaction has kept,
// or 0 if there are none. The caller holds upkeepMu.
func (co *Compactor) tombstonesSince(now int64) int64 {
	m := co.store.meta.compacted
	if m.tombstonesBelow == 0 {
		return 0
	}

	history := co.store.cfg.Clock.History()
	since := history.Correct(m.tombstonesSince, now)
	if since != m.tombstonesSince && !history.Suspect() {
		// The clock was behind, and is right now. A machine that always boots in 1970 will show the same dates again,
		// so each further correction would postpone these tombstones unless this one is stored.
		co.saveTombstonesSince(min(since, now))
	}
	return history.Correct(co.tombstonesAhead.effective(since, now), now)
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
