package periodic

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/calendar"
)

// This file chooses the ticks to send, of those that package calendar computes.

const (
	// everyMin is the shortest interval. Each tick takes a transaction.
	everyMin = 100 * time.Millisecond
	// lateMax is how late a tick may be before it counts as missed.
	lateMax = time.Minute
	// ticksMax bounds the ticks of one transaction.
	ticksMax = 100
	// zoneShiftMax is by how much two machines' rules for one zone may differ. Beyond that it is another zone.
	zoneShiftMax = 2 * time.Hour
)

// schedule is a sequence of ticks.
type schedule struct {
	*calendar.Calendar
	text string // the same for equal configurations
}

func newSchedule(cfg *Config) (*schedule, error) {
	switch {
	case (cfg.Every == 0) == (cfg.Cron == ""):
		return nil, errors.New("periodic: Config needs Every or Cron, and not both")
	case cfg.Cron != "":
		zone := cmp.Or(cfg.Location, time.UTC)
		ticks, err := calendar.Cron(cfg.Cron, zone)
		if err != nil {
			return nil, fmt.Errorf("periodic: Config.Cron %.100q: %w", cfg.Cron, err)
		}
		return &schedule{ticks, strings.Join(strings.Fields(cfg.Cron), " ") + " in " + zone.String()}, nil
	case cfg.Every < everyMin || cfg.Every%time.Millisecond != 0:
		return nil, fmt.Errorf("periodic: Config.Every is %v, want whole milliseconds and %v at least", cfg.Every, everyMin)
	case cfg.Location != nil:
		return nil, errors.New("periodic: Config.Location is for Cron; the ticks of Every are the same in all zones")
	}
	return &schedule{calendar.Every(cfg.Every), "every " + cfg.Every.String()}, nil
}

// parseStored is the reverse of schedule.text. own is the zone of the current configuration, which may have no entry in
// the database of time zones.
func parseStored(text string, own *time.Location) (*schedule, error) {
	if interval, ok := strings.CutPrefix(text, "every "); ok {
		every, _ := time.ParseDuration(interval) // newSchedule refuses 0
		return newSchedule(&Config{Every: every})
	}
	expression, zoneName, _ := strings.Cut(text, " in ")
	zone := cmp.Or(own, time.UTC)
	var err error
	if zoneName != zone.String() {
		if zone, err = time.LoadLocation(zoneName); err != nil {
			return nil, err
		}
	}
	ticks, err := calendar.LenientCron(expression, zone)
	return &schedule{ticks, text}, err
}

// shiftFrom returns what to add to a time that was stored under another offset of the zone, to go on from the same
// local time. It is 0 if several ticks lie between the two times: both calendars then tick at much the same moments,
// and a shift would repeat or skip those.
func (s *schedule) shiftFrom(through time.Time, offset time.Duration) time.Duration {
	shift := offset - s.Offset(through)
	if shift == 0 || shift.Abs() > zoneShiftMax {
		return 0
	}
	from, to := through.Add(min(shift, 0)), through.Add(max(shift, 0))
	first := s.Next(from.Add(-time.Nanosecond))
	if calendar.IsDueBy(first, to) && calendar.IsDueBy(s.Next(first), to) {
		return 0
	}
	return shift
}

// due returns the ticks after last that must be sent now. Once they are, every tick up to through has been sent or
// skipped. skipped reports whether the policy for missed ticks left any out.
func (s *schedule) due(last, now time.Time, policy Missed) (ticks []time.Time, through time.Time, skipped bool) {
	first := s.Next(last)
	firstIsMissed := calendar.IsDueBy(first, now.Add(-lateMax))
	if firstIsMissed && policy != SendAll {
		// SendLatest and Skip send only the latest tick. Skip leaves out even that one if it is missed too.
		latest := s.Latest(first, now)
		if policy == Skip && now.Sub(latest) >= lateMax {
			return nil, latest, true
		}
		return []time.Time{latest}, latest, latest.After(first)
	}

	through = last
	for tick := first; calendar.IsDueBy(tick, now) && len(ticks) < ticksMax; tick = s.Next(tick) {
		ticks = append(ticks, tick)
		through = tick
	}
	return ticks, through, false
}
