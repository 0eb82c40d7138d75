package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPace(t *testing.T) {
	for each, want := range map[int64]int{1: aheadMax, 10_000: 20, 200_000: 1, 8_000_000: 0} {
		p, now := Pace{Handlers: 4}, int64(0)
		p.Busy(now, 4)
		for range 30 {
			now, p.Done = now+each, p.Done+4
			p.Update(now)
		}
		require.Equal(t, want, p.Ahead(), each)
		p.Update(now + 300_000)
		require.Zero(t, p.Ahead(), "no handler has finished for long")
	}
}

func TestPaceGathersOnlyWhileRoundTripsBoundTheRate(t *testing.T) {
	p := Pace{Handlers: 4, perMessage: 20, ahead: 1000}
	for took, want := range map[int64]int64{0: 0, 5000: 0, 5001: 5001, 9_000_000: PaceWindow} {
		require.Equal(t, want, p.Gather(took), took)
	}
	p.ahead = 0
	require.Zero(t, p.Gather(5001), "slow handlers")
}
