package queuehost

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Queues use the wall clock (the date), since their times are stored and compared with timestamps. But the date can
// jump, which is called a step. If it steps back by an hour, a lock with 30 s left must not last for an hour more. This
// file makes three parts follow such steps:
//
//   - A partition tells its state machine (the core), which shifts its timers.
//   - The sweeper, the goroutine that expires messages and deletes finished ones, makes all its work due at once. Its
//     fields named …At hold the dates at which work is due, so it sets them to 0.
//   - The type expiry keeps a step back from prolonging a message's time to live.
//
// Three fields of a clock.Reading matter here, all in milliseconds:
//
//	Now     the date
//	Level   the sum of all steps so far; a change shows a step, and Now-Level never jumps
//	Expiry  the date by which messages expire; it lags behind Now while other brokers may yet prove this clock fast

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
	for _, status := range s.mu.moverStatuses { // a mover delivers delayed messages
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
		p.mu.forgetNotBefore = 0 // the sweeper may drop old message ids at once
		p.work.Wake()
	}
	if paused != p.mu.paused {
		p.mu.core.Paused(paused - p.mu.paused)
		p.mu.paused = paused
		p.work.Wake()
	}
	p.mu.core.ExpiryLag = now.Now - now.Expiry
	p.mu.now = now.Now
	p.mu.steady = now.Steady
	return now.Now
}

// followClockStep makes all work due if the clock has stepped, or if Expiry has begun or ceased to lag. The dates for
// which the work was put off mean nothing after that.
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
	// The time to live has two ends, and the earlier one counts. date is the message's timestamp plus ttl. If the clock
	// is set back by a day, that end comes a day late. So steadyEnd is ttl after the sweeper first saw the message, on
	// the scale Now-Level, which no step affects.
	date, steadyEnd int64
	ttl             int64
	quiet           bool // the message is meant to expire, so its expiry is not reported
}

func (s *Service) newExpiry(r *share.Record, date int64) expiry {
	now := s.cfg.Clock.Read()
	// Here and in deadline, the fractions of share.Never keep the sums from overflowing.
	return expiry{offset: r.Offset, date: date, ttl: r.TTL(), steadyEnd: now.Now - now.Level + min(r.TTL(), share.Never/4), quiet: r.Quiet()}
}

// deadline returns the last value of Now at which the message may be delivered.
func (e *expiry) deadline(now clock.Reading) int64 {
	timestamp := e.date - e.ttl
	correction := now.Correct(timestamp) - timestamp // not 0 if a slow clock may have stamped the message
	expiryLag := now.Now - now.Expiry
	byTimestamp := min(e.date, share.Never/2) + correction + expiryLag
	bySteadyClock := e.steadyEnd + now.Level
	return min(byTimestamp, bySteadyClock)
}
