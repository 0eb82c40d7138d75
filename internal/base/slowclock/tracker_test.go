package slowclock

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	hour  int64 = 3_600_000
	today       = 500_000 * hour
)

func TestSleepIsNoCorrection(t *testing.T) {
	tracker := Resume(Record{Date: today, Reached: today}, Observation{Now: today + hour})
	tracker.Observe(Observation{Now: today + 9*hour, Step: 8 * hour})
	require.False(t, tracker.History().Suspect())
	require.Zero(t, tracker.History().Lag(0, today+hour, today+9*hour))
}

func TestCorrectionKeepsAges(t *testing.T) {
	tracker := Resume(Record{Date: today, Reached: today}, Observation{Now: hour})
	require.True(t, tracker.History().Suspect())
	require.Equal(t, 2*hour, tracker.History().Correct(2*hour, 3*hour))

	tracker.Observe(Observation{Now: today, Step: today - 3*hour})
	peer := Resume(Record{}, Observation{Now: today})
	peer.Learn([]Record{tracker.Record()})
	for _, h := range []*History{tracker.History(), peer.History()} {
		require.False(t, h.AnySuspect())
		require.Equal(t, today, h.CorrectedAt())
		require.Equal(t, today-hour, h.Correct(2*hour, today))
		require.Equal(t, 4*hour, h.Correct(4*hour, today), "the slow clock never showed this date")
	}
}

func TestClockThatCatchesUpWasNotSlow(t *testing.T) {
	tracker := Resume(Record{Reached: today + hour}, Observation{Now: today})
	tracker.Observe(Observation{Now: today + hour})
	require.False(t, tracker.History().Suspect())
	require.Empty(t, tracker.Record().Closed)
}

func TestTieCorrectsOnlyTheDatesOfTheSlowerClock(t *testing.T) {
	h := Resume(Record{}, Observation{Now: today, Tied: true, Lead: 10 * hour}).History()
	now := today + 2*hour
	require.Equal(t, today+hour, h.Correct(today-9*hour, now))
	require.Equal(t, today-hour, h.Correct(today-hour, now))
	require.Equal(t, today+hour, h.Correct(today+hour, now+20*hour))
}

func TestPeriodsAreBounded(t *testing.T) {
	record := Record{Reached: today}
	for i := range int64(3 * periodsMax) {
		record = Resume(record, Observation{Now: i * hour}).Record()
	}
	require.Len(t, record.Open, periodsMax)
}
