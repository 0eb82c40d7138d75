// Package calendar computes ticks, the times at which a schedule sends, from an interval or a cron expression. Package
// periodic uses it for the schedules in a program's code, and brokers use it for the stored ones ([Spec]).
//
// An expression that names hours must fire once even when daylight saving time skips or repeats its hour. It is
// therefore evaluated in UTC, which yields wall-clock readings, and firstReaching converts each reading to a moment in
// the configured zone.
package calendar

import (
	"errors"
	"math/bits"
	"slices"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"
)

// searchYears covers the rarest date that an expression can name, such as the fifth Monday of February.
const searchYears = 50

// parser reads the day fields as Vixie cron does, and refuses dates that never come.
var parser = cron.MustNewParser(cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor |
	cron.Extended | cron.DowOrDom | cron.StepWildcard | cron.StrictDays | cron.DSTSkip | cron.LenientSteps).
	WithMaxSearchYears(searchYears)

// Calendar is a sequence of ticks. It is safe for concurrent use.
type Calendar struct {
	every time.Duration // 0 if there is a spec
	spec  *cron.SpecSchedule
	// wallClockZone is the zone of an expression that names hours. spec is then in UTC, and yields that clock's
	// readings.
	wallClockZone *time.Location
}

// Every returns the multiples of an interval since 1970. The interval is a positive number of whole milliseconds.
func Every(interval time.Duration) *Calendar { return &Calendar{every: interval} }

// Cron returns the ticks of an expression in a zone. It refuses an expression whose meaning depends on the dialect.
func Cron(text string, zone *time.Location) (*Calendar, error) {
	c, err := LenientCron(text, zone)
	if err != nil {
		return nil, err
	}
	if err := checkWeekdays(text); err != nil {
		return nil, err
	}
	return c, nil
}

// LenientCron is Cron for an expression that an earlier release has accepted. It counts weekdays as a crontab does.
func LenientCron(text string, zone *time.Location) (*Calendar, error) {
	text = strings.Join(strings.Fields(text), " ")
	if strings.Contains(text, "TZ=") {
		return nil, errors.New("the time zone belongs in Config.Location, or in Schedule.Zone")
	}
	if err := checkDialect(text); err != nil {
		return nil, err
	}

	parsed, err := parser.Parse(text)
	if err != nil {
		return nil, nameWrongField(text, err)
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return nil, errors.New("it names no time of day; an interval belongs in Config.Every, or in Schedule.Every")
	}

	items := strings.Split(strings.ReplaceAll(text, " ", ","), ",")
	if slices.Contains(items, "") { // the parser accepts an empty item
		return nil, errors.New("a comma lacks a value")
	}

	c := &Calendar{spec: spec}
	spec.Location = zone
	const hourBits = 1<<24 - 1                     // spec.Hour has a bit for each hour of the day
	if bits.OnesCount64(spec.Hour&hourBits) < 24 { // the expression names some hours, not all
		spec.Location = time.UTC
		c.wallClockZone = zone
	}
	if c.Next(time.Now()).IsZero() {
		return nil, errors.New("that time never comes")
	}
	return c, nil
}

// Next returns the first tick after a time, or the zero time if there is none.
func (c *Calendar) Next(after time.Time) time.Time {
	switch {
	case c.spec == nil:
		every := c.every.Milliseconds()
		return time.UnixMilli((after.UnixMilli()/every + 1) * every)
	case c.wallClockZone == nil:
		return c.spec.Next(after)
	}
	return c.nextByWallClock(after)
}

// nextByWallClock is Next for an expression that names hours. In an hour that the clock repeats, it passes over the
// readings that the clock has already shown once.
func (c *Calendar) nextByWallClock(after time.Time) time.Time {
	reading := after.UTC().Add(c.Offset(after))
	for {
		reading = c.spec.Next(reading)
		if reading.IsZero() {
			return reading
		}
		if tick := firstReaching(reading, c.wallClockZone); tick.After(after) {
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

// Offset returns how far the clock that an expression reads is ahead of UTC at a time. It is 0 if the ticks name no
// hours, and so do not depend on that.
func (c *Calendar) Offset(at time.Time) time.Duration {
	if c.wallClockZone == nil {
		return 0
	}
	_, seconds := at.In(c.wallClockZone).Zone()
	return time.Duration(seconds) * time.Second
}

// IsDueBy reports whether a result of Next has come.
func IsDueBy(tick, now time.Time) bool { return !tick.IsZero() && !tick.After(now) }

// Latest returns the last tick that is due by now. tick is any tick that is due. An outage may span millions of ticks,
// so Latest searches backwards from now in doubling steps, and only then walks forward.
func (c *Calendar) Latest(tick, now time.Time) time.Time {
	for back := time.Second; back > 0 && now.Add(-back).After(tick); back *= 2 { // back > 0 guards against overflow
		if later := c.Next(now.Add(-back)); IsDueBy(later, now) {
			tick = later // this ends the loop, since the next step would reach back beyond tick
		}
	}
	for later := c.Next(tick); IsDueBy(later, now); later = c.Next(later) {
		tick = later
	}
	return tick
}
