package partition

import (
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/wal"
)

// Retention and compaction count from stored times, which a wrong clock may have written. This file makes up for that.
// All times are in milliseconds.
//
// A clock that is a year ahead dates a segment, and is then set right. The segment would now be kept for a year too
// long. Its true time is lost, so its age counts from a moment by which it had certainly been written: that of a later
// append with a plausible time, or else the moment at which the broker first noticed the future date. This substitute
// stays in memory, because it may be the present clock that is wrong.
//
// A clock that is a year behind has the opposite effect: once it is set right, new data seems old, and would be
// deleted. The clock keeps a History of when it may have been slow, and Correct moves a date from such a period
// forward. It returns other dates unchanged. The substitutes pass through Correct too, since they come from the same
// clock.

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
	// Start over for another stored time, or if the clock has gone back so far that seen lies in the future too.
	if s.stored != stored || s.seen > now {
		*s = futureTime{stored, now}
	}
	return s.seen
}

// segmentTimes tells the ages of a log's segments. upkeepMu guards it.
type segmentTimes struct {
	clock *clock.Clock
	fail  func(error) error // makes the log refuse further changes, after an I/O error

	active      activeSegment // for rollIfDue, which seals the active segment when it is old
	appendAhead futureTime    // corrects the time of the last append
}

// lastAppend returns the time from which the age of segments[0] counts. segments must reach to the log's end.
//
// That is normally the time of its last append. If that lies in the future, the first later segment with a plausible
// time supplies the substitute. The wal begins a new segment when the clock goes back, so there is one as soon as
// anything has been appended since.
func (t *segmentTimes) lastAppend(segments []wal.SegmentInfo) int64 {
	reading := t.clock.Read()
	if last := reading.Correct(segments[0].LastAppend); !datedAhead(last, reading.Now) {
		return last
	}
	for _, later := range segments[1:] {
		if last := reading.Correct(later.LastAppend); !datedAhead(last, reading.Now) {
			return min(reading.Correct(later.FirstAppend), last) // segments[0] was complete before either append
		}
	}

	// Nothing has been appended since the clock went back.
	newest := reading.Correct(segments[len(segments)-1].LastAppend)
	return reading.Correct(t.appendAhead.effective(newest, reading.Now)) // the substitute may come from a slow clock too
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
		// A slow clock wrote the date, and the present clock is trusted (not Suspect), so store the corrected date.
		// Take a machine that boots in 1970 each time: a stored date of 1970 would seem to come from the latest boot,
		// and be moved forward again and again, so that the tombstones would never go.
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
