package periodic

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/calendar"
)

func TestMissedTicks(t *testing.T) {
	for _, c := range []struct {
		every, away time.Duration
		missed      Missed
		ticks       int
		through     time.Duration
		skipped     bool
	}{
		{time.Second, 50 * time.Second, Skip, 50, 50 * time.Second, false},
		{time.Hour, 59 * time.Minute, SendAll, 0, 0, false},
		{time.Hour, 90 * time.Minute, SendLatest, 1, time.Hour, false},
		{time.Hour, 200 * time.Minute, SendLatest, 1, 3 * time.Hour, true},
		{time.Hour, 200 * time.Minute, SendAll, 3, 3 * time.Hour, false},
		{time.Hour, 200 * time.Minute, Skip, 0, 3 * time.Hour, true},
		{time.Hour, 3*time.Hour + time.Second, Skip, 1, 3 * time.Hour, true},
		{time.Second, 100_000 * time.Hour, SendLatest, 1, 100_000 * time.Hour, true},
		{time.Second, 100_000 * time.Hour, SendAll, ticksMax, ticksMax * time.Second, false},
	} {
		last := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
		ticks, through, skipped := (&schedule{Calendar: calendar.Every(c.every)}).due(last, last.Add(c.away), c.missed)
		require.Len(t, ticks, c.ticks, "%+v", c)
		require.Equal(t, c.through, through.Sub(last), "%+v", c)
		require.Equal(t, c.skipped, skipped, "%+v", c)
	}
}
