package periodic

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"
)

// This file computes a schedule's ticks, the times at which it sends, from an interval or a cron expression.
//
// An expression that names hours must fire once even when daylight saving time skips or repeats its hour. It is
// therefore evaluated in UTC, which yields wall-clock readings, and firstReaching converts each reading to a moment in
// the configured zone.

const (
	// everyMin is the shortest interval. Each tick takes a transaction.
	everyMin = 100 * time.Millisecond
	// lateMax is how late a tick may be before it counts as missed.
	lateMax = time.Minute
	// ticksMax bounds the ticks of one transaction.
	ticksMax = 100
	// searchYears covers the rarest date that an expression can name, such as the fifth Monday of February.
	searchYears = 50
)

// parser reads the day fields as Vixie cron does, and refuses dates that never come.
var parser = cron.MustNewParser(cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor |
	cron.Extended | cron.DowOrDom | cron.StepWildcard | cron.StrictDays | cron.DSTSkip | cron.LenientSteps).
	WithMaxSearchYears(searchYears)

// schedule is a sequence of ticks. It has either every or spec.
type schedule struct {
	text  string // the same for equal configurations
	every time.Duration
	spec  *cron.SpecSchedule
	// wallClockZone is the zone of an expression that names hours. spec is then in UTC, and yields that clock's
	// readings.
	wallClockZone *time.Location
}

func newSchedule(cfg *Config) (*schedule, error) {
	switch {
	case (cfg.Every == 0) == (cfg.Cron == ""):
		return nil, errors.New("periodic: Config needs Every or Cron, and not both")
	case cfg.Cron != "":
		s, err := parseCron(cfg.Cron, cfg.Location)
		if err := cmp.Or(err, checkWeekdays(cfg.Cron)); err != nil {
			return nil, fmt.Errorf("periodic: Config.Cron %.100q: %w", cfg.Cron, err)
		}
		return s, nil
	case cfg.Every < everyMin || cfg.Every%time.Millisecond != 0:
		return nil, fmt.Errorf("periodic: Config.Every is %v, want whole milliseconds and %v at least", cfg.Every, everyMin)
	case cfg.Location != nil:
		return nil, errors.New("periodic: Config.Location is for Cron; the ticks of Every are the same in all zones")
	}
	return &schedule{text: "every " + cfg.Every.String(), every: cfg.Every}, nil
}

// parseStored is the reverse of schedule.text. own is the zone of the current configuration, which may have no entry in
// the database of time zones.
func parseStored(text string, own *time.Location) (*schedule, error) {
	if interval, ok := strings.CutPrefix(text, "every "); ok {
		every, _ := time.ParseDuration(interval) // newSchedule refuses 0
		return newSchedule(&Config{Every: every})
	}
	expression, zoneName, _ := strings.Cut(text, " in ")
	if zoneName == own.String() {
		return parseCron(expression, own)
	}
	zone, err := time.LoadLocation(zoneName)
	if err != nil {
		return nil, err
	}
	return parseCron(expression, zone)
}

func parseCron(text string, zone *time.Location) (*schedule, error) {
	text = strings.Join(strings.Fields(text), " ")
	if strings.Contains(text, "TZ=") {
		return nil, errors.New("the time zone belongs in Config.Location")
	}
	if err := checkDialect(text); err != nil {
		return nil, err
	}

	parsed, err := parser.Parse(text)
	if err != nil {
		return nil, err
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return nil, errors.New("it names no time of day; an interval belongs in Config.Every")
	}

	items := strings.Split(strings.ReplaceAll(text, " ", ","), ",")
	if slices.Contains(items, "") { // the parser accepts an empty item
		return nil, errors.New("a comma lacks a value")
	}
	if zone == nil {
		zone = time.UTC
	}

	s := &schedule{text: text + " in " + zone.String(), spec: spec}
	spec.Location = zone
	const hourBits = 1<<24 - 1                     // spec.Hour has a bit for each hour of the day
	if bits.OnesCount64(spec.Hour&hourBits) < 24 { // the expression names some hours, not all
		spec.Location = time.UTC
		s.wallClockZone = zone
	}
	if s.next(time.Now()).IsZero() {
		return nil, errors.New("that time never comes")
	}
	return s, nil
}

// next returns the first tick after a time, or the zero time if there is none.
func (s *schedule) next(after time.Time) time.Time {
	switch {
	case s.spec == nil:
		every := s.every.Milliseconds()
		return time.UnixMilli((after.UnixMilli()/every + 1) * every)
	case s.wallClockZone == nil:
		return s.spec.Next(after)
	}
	return s.nextByWallClock(after)
}

// nextByWallClock is next for an expression that names hours. In an hour that the clock repeats, it passes over the
// readings that the clock has already shown once.
func (s *schedule) nextByWallClock(after time.Time) time.Time {
	_, offset := after.In(s.wallClockZone).Zone()
	reading := after.UTC().Add(time.Duration(offset) * time.Second)
	for {
		reading = s.spec.Next(reading)
		if reading.IsZero() {
			return reading
		}
		if tick := firstReaching(reading, s.wallClockZone); tick.After(after) {
			return tick
		}
	}
}

// firstReaching returns the first moment at which a zone's clock shows a reading, given as UTC, or jumps over it.
func firstReaching(reading time.Time, zone *time.Location) time.Time {
	// Each iteration tries one span [from, end) in which the zone's offset is constant.
	from := reading.Add(-24 * time.Hour).In(zone) // no zone is a day ahead of UTC
	for {
		_, offset := from.Zone()
		_, end := from.ZoneBounds()
		if !end.IsZero() && !end.After(from) { // ZoneBounds does this on the last day of leap years beyond the zone's table
			end = from.Add(time.Minute)
		}
		switch at := reading.Add(-time.Duration(offset) * time.Second); {
		case at.Before(from): // the clock jumped over the reading when this span began
			return from
		case end.IsZero() || at.Before(end):
			return at
		}
		from = end
	}
}

// isDueBy reports whether a tick has come.
func isDueBy(tick, now time.Time) bool { return !tick.IsZero() && !tick.After(now) }

// due returns the ticks after last that must be sent now. Once they are, every tick up to through has been sent or
// skipped. skipped reports whether the policy for missed ticks left any out.
func (s *schedule) due(last, now time.Time, policy Missed) (ticks []time.Time, through time.Time, skipped bool) {
	first := s.next(last)
	firstIsMissed := isDueBy(first, now.Add(-lateMax))
	if firstIsMissed && policy != SendAll {
		// SendLatest and Skip send only the latest tick. Skip leaves out even that one if it is missed too.
		latest := s.latest(first, now)
		if policy == Skip && now.Sub(latest) >= lateMax {
			return nil, latest, true
		}
		return []time.Time{latest}, latest, latest.After(first)
	}

	through = last
	for tick := first; isDueBy(tick, now) && len(ticks) < ticksMax; tick = s.next(tick) {
		ticks = append(ticks, tick)
		through = tick
	}
	return ticks, through, false
}

// latest returns the last tick that is due by now. tick is any tick that is due. An outage may span millions of ticks,
// so latest searches backwards from now in doubling steps, and only then walks forward.
func (s *schedule) latest(tick, now time.Time) time.Time {
	for back := time.Second; back > 0 && now.Add(-back).After(tick); back *= 2 { // back > 0 guards against overflow
		if later := s.next(now.Add(-back)); isDueBy(later, now) {
			tick = later // this ends the loop, since the next step would reach back beyond tick
		}
	}
	for later := s.next(tick); isDueBy(later, now); later = s.next(later) {
		tick = later
	}
	return tick
}
