package calendar

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"
)

func zone(t testing.TB, name string) *time.Location {
	loc, err := time.LoadLocation(name)
	require.NoError(t, err)
	return loc
}

func TestTicksAcrossClockChanges(t *testing.T) {
	for _, c := range []struct{ zone, cron, after, want string }{
		{"Europe/Berlin", "30 2 * * *", "2027-03-27T00:00:00Z", "03-27T02:30+01 03-28T03:00+02 03-29T02:30+02"},
		{"Europe/Berlin", "0,30 2,3 * * *", "2027-03-28T00:00:00Z", "03-28T03:00+02 03-28T03:30+02 03-29T02:00+02"},
		{"Europe/Berlin", "30 2 * * *", "2027-10-30T00:00:00Z", "10-30T02:30+02 10-31T02:30+02 11-01T02:30+01"},
		{"Europe/Berlin", "30 2 * * *", "2027-10-31T01:10:00Z", "11-01T02:30+01"},
		{"Europe/Berlin", "30 * * * *", "2027-03-28T00:00:00Z", "03-28T01:30+01 03-28T03:30+02"},
		{"Europe/Berlin", "30 * * * *", "2027-10-31T00:00:00Z", "10-31T02:30+02 10-31T02:30+01 10-31T03:30+01"},
		{"America/Santiago", "@daily", "2024-09-07T00:00:00Z", "09-07T00:00-04 09-08T01:00-03 09-09T00:00-03"},
		{"Europe/Berlin", "0 12 * * *", "2040-12-31T00:00:00Z", "12-31T12:00+01 01-01T12:00+01"},
		{"UTC", "0 0 13 * FRI", "2027-01-07T00:00:00Z", "01-08T00:00+00 01-13T00:00+00"},
		{"UTC", "0 0 L 2 *", "2027-03-01T00:00:00Z", "02-29T00:00+00 02-28T00:00+00"},
	} {
		loc := zone(t, c.zone)
		s, err := LenientCron(c.cron, loc)
		require.NoError(t, err)
		tick, err := time.Parse(time.RFC3339, c.after)
		require.NoError(t, err)
		for want := range strings.FieldsSeq(c.want) {
			tick = s.Next(tick)
			require.Equal(t, want, tick.In(loc).Format("01-02T15:04-07"), "%+v", c)
		}
	}
}

// A daily time has one tick on each day, from whatever moment a process looks.
func TestEveryDayHasOneTick(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for _, name := range []string{"Europe/Berlin", "America/Santiago", "America/New_York", "Australia/Lord_Howe", "Pacific/Chatham"} {
		for range 8 {
			loc, text := zone(t, name), fmt.Sprintf("%d %d * * *", rng.IntN(60), rng.IntN(4))
			s, err := LenientCron(text, loc)
			require.NoError(t, err)
			tick := s.Next(time.Date(2027, 1, 1, 12, 0, 0, 0, loc))
			for day := 3; day <= 365; day++ {
				next := s.Next(tick)
				require.Equal(t, day, next.In(loc).YearDay(), "%s in %s", text, name)
				require.True(t, next.Equal(s.Next(tick.Add(time.Duration(rng.Int64N(int64(2*time.Hour)))))), "%s in %s after %v", text, name, tick)
				tick = next
			}
		}
	}
}

func FuzzCron(f *testing.F) {
	for _, text := range []string{"30 2 * * MON-FRI", "*/5 * * * * *", "@daily", "@every 1h", "0 0 30 2 *", "0 0 * 2 MON#5", "TZ=UTC * * * * *"} {
		f.Add(text, uint32(1_800_000_000))
	}
	loc := zone(f, "Europe/Berlin")
	f.Fuzz(func(t *testing.T, text string, seconds uint32) { checkNext(t, text, loc, seconds) })
}

func TestRandomExpressions(t *testing.T) {
	rng, loc, valid := rand.New(rand.NewPCG(3, 4)), zone(t, "Europe/Berlin"), 0
	words := strings.Fields("* * * * * * * * ? 0 1 2 5 */2 */7 1-3 5-2 2,3 1-5/2 29 L 2W MON#5 FEB - , / 99999999999999999999")
	for range 2000 {
		fields := make([]string, 5+rng.IntN(2))
		for i := range fields {
			fields[i] = words[rng.IntN(len(words))]
		}
		if checkNext(t, strings.Join(fields, " "), loc, rng.Uint32()) {
			valid++
		}
	}
	require.Greater(t, valid, 100)
}

// checkNext reports whether an expression is valid. Then processes must agree on its next tick, whenever they look.
func checkNext(t *testing.T, text string, loc *time.Location, seconds uint32) bool {
	s, err := LenientCron(text, loc)
	if err != nil {
		return false
	}
	after := time.Unix(int64(seconds), 0)
	tick := s.Next(after)
	require.True(t, tick.IsZero() || (tick.After(after) && tick.Equal(s.Next(tick.Add(-time.Nanosecond)))), "%q after %v: %v", text, after, tick)
	return true
}
