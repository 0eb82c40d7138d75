package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// A machine may boot with its clock far behind, say in 1970, and be corrected later. The records that arrived in
// between would then seem old, and retention would delete them at once. A hold prevents that: from the hold's offset
// on, records age from the correction, whatever their timestamps. The clock's History tells whether a clock is suspect
// of being behind now (AnySuspect), and when the last correction was (CorrectedAt).
//
//  1. Before it appends the first such record, a replica stores a hold in the ages file beside its log (holdMisdated).
//     The hold is "pending" if the correction has yet to come.
//  2. After the correction, a pending hold gets that date (datePendingHolds).
//  3. Once that date is older than the retention time, the hold is dropped (dropExpiredHolds).
//  4. Retention deletes only segments that no remaining hold keeps (freeOfHolds).
//
// A hold names its records by offset, because a machine that always boots in 1970 shows the same dates each time.

// holdsMax bounds the holds of a log. Beyond it the two newest become one, which only keeps records longer.
const holdsMax = 32

// hold says that the records from an offset on age from a correction at the earliest.
type hold struct {
	from int64
	// correctedAt is the date of the correction. A pending hold has the date of the previous correction instead, or 0,
	// so that datePendingHolds can recognize a new one.
	correctedAt int64
	pending     bool // the clock has yet to be corrected
}

// holdMisdated is called before batches are appended. It stores a hold from the first batch that a slow clock may have
// dated, which is so in three cases:
//   - A clock is suspect now. The hold is then pending.
//   - The batch may be copied from the leader, and is dated before the last correction.
//   - The batch's date lies in a period in which a clock may have been slow.
func (store *ageStore) holdMisdated(s *Settings, headers []batch.Header, copied bool) error {
	history := store.dir.cfg.Clock.History()
	neverBehind := !history.AnySuspect() && history.CorrectedAt() == 0
	// A log without retention needs no hold. Writing one anyway would fail on a full disk, where groups must still be
	// able to commit offsets.
	if neverBehind || s.NoRetention {
		return nil
	}

	now := store.dir.cfg.Clock.Read()
	newHold := hold{correctedAt: now.History.CorrectedAt(), pending: now.History.AnySuspect()}
	// now.Safe is the date by which retention deletes. It lags behind now.Now after a forward step of the clock.
	if !newHold.pending && s.RetentionMillis > 0 && newHold.correctedAt < now.Safe-s.RetentionMillis {
		return nil // the hold would be over already
	}
	i := slices.IndexFunc(headers, func(h batch.Header) bool {
		mayPrecedeCorrection := copied && h.MaxTimestamp < newHold.correctedAt
		datedInSlowPeriod := now.History.Covers(h.MaxTimestamp, now.Now)
		return newHold.pending || mayPrecedeCorrection || datedInSlowPeriod
	})
	if i < 0 {
		return nil
	}

	newHold.from = headers[i].BaseOffset
	if a := store.cached.Load(); a != nil && a.hasHold(newHold) {
		return nil
	}
	return store.update(func(a *ages) {
		a.datePendingHolds(now)
		a.addHold(newHold)
	})
}

// hasHold reports whether a stored hold already covers h's records, for the same correction.
func (a *ages) hasHold(h hold) bool {
	return slices.ContainsFunc(a.holds, func(stored hold) bool {
		return stored.from <= h.from && stored.correctedAt == h.correctedAt && stored.pending == h.pending
	})
}

func (a *ages) addHold(h hold) {
	if a.hasHold(h) {
		return
	}
	if len(a.holds) >= holdsMax {
		h.from = min(h.from, a.holds[holdsMax-1].from)
		a.holds = a.holds[:holdsMax-1]
	}
	a.holds = append(a.holds, h)
}

// datePendingHolds gives the pending holds the date of their correction, if that has come.
func (a *ages) datePendingHolds(now clock.Reading) {
	for i, h := range a.holds {
		if !h.pending {
			continue
		}
		if at := now.History.CorrectedAt(); at > h.correctedAt {
			a.holds[i] = hold{from: h.from, correctedAt: at}
		} else if !now.History.AnySuspect() { // the suspicion has ended at an unknown date, so at the latest now
			a.holds[i] = hold{from: h.from, correctedAt: now.Now}
		}
	}
}

// dropExpiredHolds dates the pending holds, and drops those whose correction lies before the cutoff.
func (a *ages) dropExpiredHolds(now clock.Reading, cutoff int64) {
	a.datePendingHolds(now)
	// If the clock was still behind at correctedAt, that date is itself too early, and Correct moves it forward.
	a.holds = slices.DeleteFunc(a.holds, func(h hold) bool { return !h.pending && now.Correct(h.correctedAt) < cutoff })
}

// freeOfHolds reports whether no hold keeps segments[0], which ends before the offset next. cutoff is the time before
// which records have expired. segments must reach to the log's end. The caller holds upkeepMu.
func (ret *Retention) freeOfHolds(segments []wal.SegmentInfo, next, cutoff int64) (bool, error) {
	stored, err := ret.ages.load()
	if err != nil {
		return false, err
	}
	if len(stored.holds) == 0 {
		return true, nil
	}

	// Retention must work on a full disk, so it ignores a failed write, and goes by a copy with the same change.
	_ = ret.ages.update(func(a *ages) { a.dropExpiredHolds(ret.store.cfg.Clock.Read(), cutoff) })
	current := stored.clone()
	current.dropExpiredHolds(ret.store.cfg.Clock.Read(), cutoff)

	now := ret.store.cfg.Clock.Now()
	for _, h := range current.holds {
		if h.from >= next { // the hold begins after the segment
			continue
		}
		// A hold with a usable date has not expired, or it would have been dropped above. So it keeps the segment.
		//
		// A hold that is pending, or dated in the future, might last forever: perhaps the present clock is right, and
		// no correction comes. It keeps the segment only for the retention time since the segment's last append.
		hasUsableDate := !h.pending && !datedAhead(h.correctedAt, now)
		if hasUsableDate || ret.times.lastAppend(segments) >= cutoff {
			return false, nil
		}
	}
	return true, nil
}
