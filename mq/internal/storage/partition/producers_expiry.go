package partition

import (
	"math"
	"slices"
)

// A log remembers the last sequence numbers of each idempotent producer, and must forget a producer that has been idle
// for producer.id.expiration.ms (idleMax). The batches' timestamps cannot show idleness, since producers choose them.
// So the log now and then records a stamp by the broker's clock: "every batch below the offset end was appended by this
// time". The stamps are stored beside the log, in the ages file.
//
// For example, with an idleMax of 24 hours:
//
//	stamp  end 100, Monday 09:00
//	stamp  end 250, Monday 15:00
//
// On Tuesday at 10:00 the first stamp has expired, that is, it is older than idleMax. A producer whose last batch is at
// offset 90 is forgotten. One whose last batch is at offset 120 stays until the second stamp expires.
//
// Invariant: a producer is forgotten only if all its batches lie below an expired stamp. So it is always safe to drop a
// stamp: producers then only stay longer.
//
// Three locks are taken, in this order: store.upkeepMu keeps truncations out, store.changeMu keeps appends out, and
// live.mu keeps out the readers of the producers' table.

// ProducerExpiry keeps the stamps of the ages file, and uses them to forget idle producers.
type ProducerExpiry struct {
	store *logStore     // the log's files and locks
	live  *liveState    // has the producers, and leo, the log end offset
	ages  *ageStore     // the ages file
	times *segmentTimes // tells when a segment was last appended to
	// expireGuards forgets idle guards: the tokens of transactions that are being verified with their coordinator.
	expireGuards func(now, idleMax int64)
}

// Expire forgets the producers that have no open transaction, and have appended nothing for longer than idleMax. The
// broker calls it periodically, and it first adds a stamp if one is due. Stamps are about idleMax/stampsPerExpiry
// apart, so a producer may stay that much longer. Times are in milliseconds. An error means that the stamps could not
// be read or stored; the next call tries again.
func (ex *ProducerExpiry) Expire(now, idleMax int64) error {
	ex.store.upkeepMu.lock()
	defer ex.store.upkeepMu.unlock()
	ex.expireGuards(now, idleMax)

	ex.store.changeMu.lock()
	producersEnd := ex.live.state.producers.end() // -1 without producers
	hasDirectory := ex.store.dirExists            // without one, the ages file cannot be written
	ex.store.changeMu.unlock()
	if producersEnd < 0 || !hasDirectory || ex.store.usable() != nil {
		return nil
	}
	if err := ex.dropMisdatedStamps(); err != nil {
		return err
	}

	var stampErr error // after a failure, the older stamps still apply
	if ex.ages.cached.Load().needsStamp(producersEnd, now, idleMax) {
		stampErr = ex.stampEnd(now, idleMax)
	}
	a := ex.ages.cached.Load()
	if i := a.lastExpired(now, idleMax); i >= 0 {
		ex.forgetProducers(a.stamps[i].end)
	}
	return stampErr
}

// needsStamp reports whether a new stamp is due. The first is due at once. Each costs a write, so a further one is due
// only if a producer has appended since the last stamp, and that stamp is old enough. producersEnd is the offset after
// the last batch of any producer.
func (a *ages) needsStamp(producersEnd, now, idleMax int64) bool {
	if len(a.stamps) == 0 {
		return true
	}
	last := a.stamps[len(a.stamps)-1]
	return producersEnd > last.end && now-last.time >= idleMax/stampsPerExpiry
}

// dropMisdatedStamps loads the stamps into ex.ages.cached, and removes those that a wrong clock has written:
//
//   - A clock that was a year fast has left a stamp in the future, which would keep producers for a year.
//   - A clock that was a day slow has left a stamp that looks a day too old once the clock is corrected, and would
//     expire producers early. now.Correct recognizes such a time, and returns a later one. While the clock may still be
//     slow (History.Suspect), such stamps stay.
func (ex *ProducerExpiry) dropMisdatedStamps() error {
	now := ex.store.cfg.Clock.Read()
	return ex.ages.update(func(a *ages) {
		a.stamps = slices.DeleteFunc(a.stamps, func(s stamp) bool {
			fromSlowClock := !now.History.Suspect() && now.Correct(s.time) > s.time
			return fromSlowClock || datedAhead(s.time, now.Now)
		})
	})
}

// stampEnd adds a stamp with the log end and the time of the last append, unless that end has a stamp already. The
// caller holds upkeepMu.
//
// It also drops the oldest stamps beyond stampsMax, and all expired ones but the newest. That one is still needed: a
// start after a kill replays the log, which brings forgotten producers back, and the stamp expires them again.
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
			// The file's times must not descend, even if the clock has gone back.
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
