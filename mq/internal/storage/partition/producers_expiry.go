package partition

import (
	"math"
	"slices"
)

// Idle producers must be forgotten, but their own timestamps may be anything. So the log notes now and then, in a
// stamp, where it ended at which time of the broker's clock. Invariant: a producer is forgotten only if all its batches
// lie below a stamp that is older than the expiration time.
//
// The stamps are stored beside the log, in the ages file.

// ProducerExpiry keeps the stamps of the ages file, and uses them to forget idle producers.
type ProducerExpiry struct {
	store *logStore
	live  *liveState
	ages  *ageStore
	times *segmentTimes
	// expireGuards forgets idle guards: the tokens of transactions that are being verified with their coordinator.
	expireGuards func(now, idleMax int64)
}

// Expire forgets the producers that have no open transaction, and have appended nothing for longer than
// idleMax. Times are in milliseconds. It measures idleness with the stamps in the ages file, so a producer may stay for
// idleMax/32 longer. An error means that a stamp could not be stored; the next call tries again.
func (ex *ProducerExpiry) Expire(now, idleMax int64) error {
	ex.store.upkeepMu.lock()
	defer ex.store.upkeepMu.unlock()
	ex.expireGuards(now, idleMax)

	ex.store.changeMu.lock()
	producersEnd := ex.live.state.producers.end() // -1 without producers
	stored := ex.store.dirExists
	ex.store.changeMu.unlock()
	if producersEnd < 0 || !stored || ex.store.usable() != nil {
		return nil
	}
	err := ex.dropMisdatedStamps()
	if err != nil {
		return err
	}
	a := ex.ages.cached.Load()
	if a.needsStamp(producersEnd, now, idleMax) {
		err = ex.stampEnd(now, idleMax)
	}
	a = ex.ages.cached.Load()
	if i := a.lastExpired(now, idleMax); i >= 0 {
		ex.forgetProducers(a.stamps[i].end)
	}
	return err
}

// needsStamp reports whether a new stamp is due. producersEnd is the offset after the last batch of any producer.
func (a *ages) needsStamp(producersEnd, now, idleMax int64) bool {
	if len(a.stamps) == 0 {
		return true
	}
	last := a.stamps[len(a.stamps)-1]
	return producersEnd > last.end && now-last.time >= idleMax/stampsPerExpiry
}

// dropMisdatedStamps removes the stamps that a wrong clock has written. A stamp in the future would keep producers
// until its date. A stamp of a slow clock would expire them early, once that clock has been put right.
func (ex *ProducerExpiry) dropMisdatedStamps() error {
	now := ex.store.cfg.Clock.Read()
	return ex.ages.update(func(a *ages) {
		a.stamps = slices.DeleteFunc(a.stamps, func(s stamp) bool {
			corrected := !now.History.Suspect() && now.Correct(s.time) > s.time
			return corrected || datedAhead(s.time, now.Now)
		})
	})
}

// stampEnd adds a stamp for the log's end. Of the expired stamps it keeps the newest, since a replay after a kill
// brings forgotten producers back. The caller holds upkeepMu.
func (ex *ProducerExpiry) stampEnd(now, idleMax int64) error {
	l, err := ex.store.wal()
	if err != nil {
		return err
	}
	s := stamp{ex.live.leo.Load(), now}
	if segments := l.Segments(); len(segments) > 0 {
		s.time = ex.times.lastAppend(segments[len(segments)-1:])
	}
	return ex.ages.update(func(a *ages) {
		last := stamp{0, math.MinInt64}
		if n := len(a.stamps); n > 0 {
			last = a.stamps[n-1]
		}
		if s.end > last.end {
			a.stamps = append(a.stamps, stamp{s.end, max(s.time, last.time)})
			oldestKept := max(a.lastExpired(now, idleMax), len(a.stamps)-stampsMax, 0)
			a.stamps = a.stamps[oldestKept:]
		}
	})
}

// forgetProducers drops the producers without an open transaction that have no batch from an offset on.
func (ex *ProducerExpiry) forgetProducers(below int64) {
	ex.store.changeMu.lock()
	defer ex.store.changeMu.unlock()
	ex.live.mu.Lock()
	defer ex.live.mu.Unlock()
	ex.live.state.producers.forgetBelow(below)
}
