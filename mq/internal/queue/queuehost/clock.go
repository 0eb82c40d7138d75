package queuehost

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Queues use the wall clock (the date), since their times are stored and compared with timestamps. This file has what
// partitions and the sweeper do when the date steps; package delay has the same for delayed messages.
//
// A step is a jump of the wall clock, and the clock's level is the sum of its steps so far. The core is a partition's
// share.Partition.
//
// The sweeper is the goroutine that expires messages and deletes finished ones. A clock.Reading has two dates: Now, and
// Expiry, by which times to live end. Expiry lags behind Now while other brokers' clocks could still outvote this one.
// All fields named …At hold the date at which some work is due, so 0 makes that work due at once.

// now returns the date in milliseconds.
func (s *Service) now() int64 { return s.cfg.Clock.Now() }

func dateOf(r clock.Reading) share.Date { return share.Date{Now: r.Now, History: r.History} }

// until returns the duration until a date in milliseconds, and a minute at most.
func (s *Service) until(at int64) time.Duration {
	return time.Duration(min(at-s.now(), 60_000)) * time.Millisecond
}

// awaitClock waits until a broker that has just started has asked its peers for the time, which takes a second at most.
// Before that it cannot tell which messages have expired.
func (s *Service) awaitClock() {
	for !s.cfg.Clock.Compared() {
		if retry.Sleep(s.ctx, retryPause) != nil {
			return
		}
	}
}

// ClockStepped wakes the goroutines that wait for a date. It does not block.
func (s *Service) ClockStepped() {
	s.sweepWork.Wake()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.mu.partitions {
		p.work.Wake()
	}
	for _, status := range s.mu.moverStatuses {
		status.work.Wake()
	}
}

// nowLocked returns the date to pass to the core. If the clock has stepped or the process has stood still, it tells the
// core first.
func (p *partition) nowLocked() int64 {
	now, paused := p.s.cfg.Clock.ReadPaused() // paused is the total time for which the process has stood still
	p.mu.core.Date = dateOf(now)
	if now.Level != p.mu.clockLevel {
		p.mu.core.Step(now.Level - p.mu.clockLevel)
		p.mu.clockLevel = now.Level
		p.mu.forgetAt = 0
		p.work.Wake()
	}
	if paused != p.mu.paused {
		p.mu.core.Paused(paused - p.mu.paused)
		p.mu.paused = paused
		p.work.Wake()
	}
	p.mu.core.ExpiryLag = now.Now - now.Expiry
	return now.Now
}

// followClockStep makes all work due after a step, since the dates for which it was put off mean nothing any more.
func (k *sweeper) followClockStep(now clock.Reading) {
	clocksDisagree := now.Expiry != now.Now
	if now.Level == k.clockLevel && clocksDisagree == k.clocksDisagree {
		return
	}
	k.clockLevel = now.Level
	k.clocksDisagree = clocksDisagree
	k.findLogsAt = 0
	for _, l := range k.logs {
		l.workAt = 0
		l.deleteAt = 0
		for _, w := range l.watches {
			w.resetBackoff()
			w.retryAt = 0
			w.rereadIDsAt = 0
			w.nextExpiryAt = 0
		}
	}
}

// expiry is an unfinished message with a time to live.
type expiry struct {
	offset int64
	// date is when the message expires by its timestamp. steadyEnd is one time to live after the sweeper first saw the
	// message. It is stored minus the clock's level, so that steps do not affect it. It can be the earlier of the two
	// if the clock was set back after the append.
	date, steadyEnd int64
	ttl             int64
	quiet           bool // the message is meant to expire, so its expiry is not reported
}

func (s *Service) newExpiry(r *share.Record, date int64) expiry {
	now := s.cfg.Clock.Read()
	// Here and in deadline, the fractions of share.Never keep the sums from overflowing.
	return expiry{offset: r.Offset, date: date, ttl: r.TTL(), steadyEnd: now.Now - now.Level + min(r.TTL(), share.Never/4), quiet: r.Quiet()}
}

// deadline returns the last moment at which the message may be delivered. It is the earlier of two ends of the time to
// live: counted from the timestamp, corrected for steps of the clock, and counted from when the sweeper first saw it.
func (e *expiry) deadline(now clock.Reading) int64 {
	lag := now.Now - now.Expiry // while the brokers' clocks disagree, messages expire by an earlier date
	appended := e.date - e.ttl
	date := min(e.date, share.Never/2) + now.Correct(appended) - appended
	return min(date, e.steadyEnd+now.Level-lag) + lag
}
