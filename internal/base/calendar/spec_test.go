package calendar

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStoredFormsOfASpec(t *testing.T) {
	for text, spec := range map[string]Spec{
		"every 1m30s":        {Every: 90 * time.Second},
		"@daily":             {Cron: "@daily"},
		"30  2 * * * in UTC": {Cron: "30  2 * * *", Zone: "UTC"},
		"0 9 * * MON in America/Argentina/Buenos_Aires": {Cron: "0 9 * * MON", Zone: "America/Argentina/Buenos_Aires"},
		"@hourly in America/Port-au-Prince":             {Cron: "@hourly", Zone: "America/Port-au-Prince"},
		"@yearly in Etc/GMT+5":                          {Cron: "@yearly", Zone: "Etc/GMT+5"},
	} {
		require.Equal(t, text, spec.String())
		require.Equal(t, spec, ParseSpec(text))
		_, err := spec.Calendar()
		require.NoError(t, err, text)
	}
}

func TestInvalidSpecs(t *testing.T) {
	invalid := map[Spec]string{
		{}:                                          "needs Every or Cron",
		{Every: time.Hour, Cron: "@daily"}:          "not both",
		{Every: -time.Hour}:                         "at least",
		{Every: time.Minute - time.Millisecond}:     "at least",
		{Every: time.Minute + time.Microsecond}:     "whole milliseconds",
		{Every: time.Hour, Zone: "UTC"}:             "is for Cron",
		{Cron: "0 0 0 * * *"}:                       "the second",
		{Cron: "@every 1h"}:                         "Schedule.Every",
		{Cron: "every 1h"}:                          "Schedule.Cron",
		{Cron: "@daily in Asia/Tokyo"}:              "Schedule.Cron",
		{Cron: "TZ=UTC 0 0 * * *"}:                  "Schedule.Zone",
		{Cron: "0 0 30 2 *"}:                        "Schedule.Cron",
		{Cron: "@daily" + strings.Repeat(" ", 195)}: "200 at most",
		{Cron: "@daily", Zone: "Europe/" + strings.Repeat("A", 194)}: "200 at most",
		{Cron: "@daily", Zone: "Europe/Atlantis"}:                    "no time zone",
	}
	for _, zone := range []string{"Local", "CET", "localtime", "posix/Europe/Berlin", "europe/berlin", "Europe/../UTC", "+01:00"} {
		invalid[Spec{Cron: "@daily", Zone: zone}] = "such as Europe/Berlin"
	}
	for spec, want := range invalid {
		_, err := spec.Calendar()
		require.ErrorContains(t, err, want, "%+v", spec)
	}
}

// A broker parses whatever a producer writes, and must read a client's Spec as the client has.
func FuzzSpec(f *testing.F) {
	for _, text := range []string{
		"every 1m0s", "every 2562047h", "every 1ms", "every ", "* * * * *", "* * * * * *", "30 2 * * * in Europe/Berlin",
		"59 1,2,3 * * * in Australia/Lord_Howe", "@daily in ", "0 0 L 2 * in UTC in UTC", "0\t0 * * MON#5",
	} {
		f.Add(text, uint32(1_800_000_000))
	}
	f.Fuzz(func(t *testing.T, text string, seconds uint32) {
		if _, err := (Spec{Cron: text}).Calendar(); err == nil {
			require.Equal(t, Spec{Cron: text}, ParseSpec(text))
		}
		spec := ParseSpec(text)
		c, err := spec.Calendar()
		if err != nil {
			return
		}
		require.Equal(t, spec, ParseSpec(spec.String()))

		after := time.Unix(int64(seconds), 0)
		tick := c.Next(after)
		require.True(t, tick.After(after), "%v follows %v", tick, after)
		next := c.Next(tick)
		require.True(t, tick.Equal(c.Latest(tick, next.Add(-time.Millisecond))))
		require.Greater(t, next.Sub(tick), time.Minute-time.Millisecond)
	})
}
