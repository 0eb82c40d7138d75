package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// Records that arrive while a clock is slow would seem old after its correction. So each replica notes a hold in its
// ages file before it appends the first of them, and they age from the correction, whatever their timestamps. A hold
// names an offset and no dates, because a machine that always boots in 1970 shows the same dates each time.

// holdsMax bounds the holds of a log. Beyond it the two newest become one, which only keeps records longer.
const holdsMax = 32

// hold says that the records from an offset on age from a correction at the earliest.
type hold struct {
	from int64
	// correctedAt is the date of the correction. While that is pending, it is the date of the previous correction.
	correctedAt int64
	pending     bool
}

// holdMisdated stores a hold before batches are appended, if a slow clock may have dated them. copied is set on a
// follower.
func (store *ageStore) holdMisdated(s *Settings, headers []batch.Header, copied bool) error {
	history := store.dir.cfg.Clock.History()
	alwaysSound := !history.AnySuspect() && history.CorrectedAt() == 0
	if alwaysSound || s.NoRetention { // groups must be able to commit on a full disk
		return nil
	}

	now := store.dir.cfg.Clock.Read()
	next := hold{correctedAt: now.History.CorrectedAt(), pending: now.History.AnySuspect()}
	if !next.pending && s.RetentionMillis > 0 && next.correctedAt < now.Safe-s.RetentionMillis {
		return nil // the hold would be over already
	}
	i := slices.IndexFunc(headers, func(h batch.Header) bool {
		mayPrecedeCorrection := copied && h.MaxTimestamp < next.correctedAt
		return next.pending || mayPrecedeCorrection || now.History.Covers(h.MaxTimestamp, now.Now)
	})
	if i < 0 {
		return nil
	}

	next.from = headers[i].BaseOffset
	if a := store.cached.Load(); a != nil && a.hasHold(next) {
		return nil
	}
	return store.update(func(a *ages) {
		a.settleHolds(now)
		a.addHold(next)
	})
}

// hasHold reports whether a stored hold does all that h would.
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

// settleHolds gives the pending holds the date of their correction, if that has come.
func (a *ages) settleHolds(now clock.Reading) {
	for i, h := range a.holds {
		if !h.pending {
			continue
		}
		if at := now.History.CorrectedAt(); at > h.correctedAt {
			a.holds[i] = hold{from: h.from, correctedAt: at}
		} else if !now.History.AnySuspect() { // the correction was not recorded
			a.holds[i] = hold{from: h.from, correctedAt: now.Now}
		}
	}
}

// held reports whether a hold keeps segments[0], which ends before the offset next. segments must reach to the log's
// end. The caller holds upkeepMu.
func (ret *Retention) held(segments []wal.SegmentInfo, next, cutoff int64) (bool, error) {
	stored, err := ret.ages.load()
	if err != nil || len(stored.holds) == 0 {
		return false, err
	}

	// Retention must work on a full disk, so it goes by a copy. The next call repeats a write that has failed.
	review := func(a *ages) {
		now := ret.store.cfg.Clock.Read()
		a.settleHolds(now)
		// A suspicion may have ended while the clock was still slow.
		a.holds = slices.DeleteFunc(a.holds, func(h hold) bool { return !h.pending && now.Correct(h.correctedAt) < cutoff })
	}
	_ = ret.ages.update(review)
	a := stored.clone()
	review(a)

	now := ret.store.cfg.Clock.Now()
	return slices.ContainsFunc(a.holds, func(h hold) bool {
		// The correction may never come, since it may be the earlier clock that was wrong. The time since the append
		// counts.
		if h.pending || datedAhead(h.correctedAt, now) {
			return h.from < next && ret.times.lastAppend(segments) >= cutoff
		}
		return h.from < next
	}), nil
}
