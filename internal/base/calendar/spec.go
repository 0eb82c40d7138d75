package calendar

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// A stored schedule travels and is stored as a text, in one of three forms:
//
//	every 1h30m0s
//	30 2 * * MON-FRI
//	30 2 * * MON-FRI in Europe/Berlin

const (
	everyPrefix = "every "
	zoneInfix   = " in "

	// storedEveryMin is the shortest time between two ticks of a stored schedule.
	storedEveryMin = time.Minute
	// textBytesMax bounds Spec.Cron and Spec.Zone.
	textBytesMax = 200
)

// Spec describes a stored schedule. It has the fields of mq.Schedule.
type Spec struct {
	Every      time.Duration
	Cron, Zone string
}

// String returns the stored form.
func (s Spec) String() string {
	switch {
	case s.Cron == "":
		return everyPrefix + s.Every.String()
	case s.Zone == "":
		return s.Cron
	}
	return s.Cron + zoneInfix + s.Zone
}

// ParseSpec undoes the String of a valid Spec. It takes any other text for an expression, which Calendar then judges.
func ParseSpec(text string) Spec {
	if interval, ok := strings.CutPrefix(text, everyPrefix); ok {
		if every, err := time.ParseDuration(interval); err == nil {
			return Spec{Every: every}
		}
	}
	expression, zone, _ := strings.Cut(text, zoneInfix)
	return Spec{Cron: expression, Zone: zone}
}

// Calendar returns the ticks of a Spec, or an error that names the wrong field.
func (s Spec) Calendar() (*Calendar, error) {
	switch {
	case (s.Every == 0) == (s.Cron == ""):
		return nil, errors.New("a Schedule needs Every or Cron, and not both")
	case s.Cron != "":
		return s.cronCalendar()
	case s.Every < storedEveryMin || s.Every%time.Millisecond != 0:
		return nil, fmt.Errorf("Schedule.Every is %v, want whole milliseconds and %v at least; package periodic takes shorter intervals",
			s.Every, storedEveryMin)
	case s.Zone != "":
		return nil, errors.New("Schedule.Zone is for Cron; the ticks of Every are the same in all zones")
	}
	return Every(s.Every), nil
}

func (s Spec) cronCalendar() (*Calendar, error) {
	if len(s.Cron) > textBytesMax || len(s.Zone) > textBytesMax {
		return nil, fmt.Errorf("Schedule.Cron and Zone have %d and %d bytes, want %d at most", len(s.Cron), len(s.Zone), textBytesMax)
	}
	zone, err := zones.load(s.Zone)
	if err != nil {
		return nil, fmt.Errorf("Schedule.Zone %q: %w", s.Zone, err)
	}
	c, err := Cron(s.Cron, zone)
	if err != nil {
		return nil, fmt.Errorf("Schedule.Cron %q: %w", s.Cron, err)
	}
	if len(strings.Fields(s.Cron)) == fieldCount {
		return nil, fmt.Errorf("Schedule.Cron %q: the first of six fields is the second, which only package periodic takes", s.Cron)
	}
	return c, nil
}

// zoneName matches the form Area/City. Other names mean different things on different machines: Local, localtime,
// and copies such as right/Europe/Berlin.
var zoneName = lazy.Regexp{Expr: `^[A-Z][A-Za-z]*(/[A-Z][A-Za-z0-9_+-]*){1,2}$`}

// zonesMax bounds the cache. There are about 600 zones, but a file system that ignores case accepts more spellings.
const zonesMax = 1024

// zoneCache saves reading a zone's file at each tick.
type zoneCache struct {
	mu     sync.Mutex
	byName map[string]*time.Location
}

var zones zoneCache

func (c *zoneCache) load(name string) (*time.Location, error) {
	if name == "" || name == "UTC" {
		return time.UTC, nil
	}
	c.mu.Lock()
	zone := c.byName[name]
	c.mu.Unlock()
	if zone != nil {
		return zone, nil
	}

	if !zoneName.Get().MatchString(name) {
		return nil, errors.New("want UTC, or a name such as Europe/Berlin")
	}
	zone, err := time.LoadLocation(name)
	if err != nil {
		return nil, errors.New("no time zone has this name")
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName == nil || len(c.byName) >= zonesMax {
		c.byName = map[string]*time.Location{}
	}
	c.byName[name] = zone
	return zone, nil
}
