//go:build integration

package health

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSessionLapsesAndIsRenewed(t *testing.T) {
	for name, c := range map[string]struct {
		unlisted, isolated bool
		ticks              int
	}{
		"after its timeout":                  {ticks: 61},
		"when another broker has dropped it": {unlisted: true, ticks: stuckTicks},
		"when a stall isolates the broker":   {isolated: true, ticks: 1},
	} {
		s := sessionWatch{timeout: 60 * Tick}
		for tick := 1; tick <= c.ticks; tick++ {
			s.tickDisconnected()
			require.Equal(t, tick == c.ticks, s.update(c.unlisted, c.isolated), name)
		}
		require.True(t, s.lapsed, name)

		require.True(t, s.tickConnected(), name)
		require.True(t, s.update(c.unlisted, false), name)
		require.False(t, s.lapsed, name)
	}
}

func TestSlowConfirmationIsNoLapse(t *testing.T) {
	s := sessionWatch{timeout: 60 * Tick}
	s.confirming.Store(true)
	for range 200 {
		require.False(t, s.tickConnected())
		require.False(t, s.update(false, false))
	}
	require.Equal(t, 40, s.unconfirmed)
}
