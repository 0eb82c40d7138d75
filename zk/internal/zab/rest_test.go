package zab

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// If connections close during a rest, followers have as long to reconnect as if the leader had kept pinging.
func TestDisconnectedAtRest(t *testing.T) {
	l := newTrio(t, 3, nil).leader()
	l.cfg.PingTicks, l.cfg.SyncLimitTicks = 2, 50
	require.False(t, l.MaySkipTicks(25), "a limit could run out")
	require.True(t, l.MaySkipTicks(10))
	l.SkippedTicks(9)
	l.Unreachable(l.others[0].id)
	require.True(t, l.MaySkipTicks(10), "a quorum is left")
	l.Unreachable(l.others[1].id)
	require.False(t, l.MaySkipTicks(10))
	for range l.cfg.PingTicks + 1 {
		require.Equal(t, Leading, l.state)
		l.Tick()
	}
	require.Equal(t, Looking, l.state)
}
