package zab

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each barrier sends a ping, so the periodic ping of a leader with busy clients is never due.
func TestBusyLeaderAsksWhenDeserted(t *testing.T) {
	leader := newTrio(t, 3, nil).leader()
	leader.cfg.PingTicks, leader.cfg.SyncLimitTicks = 5, 100
	isRequest := func(m Message) bool { return m.Type == MsgNotification && m.Flags.has(FlagAsk) }

	var askedAt []int
	for tick := 1; tick <= 10; tick++ {
		require.NoError(t, leader.Barrier(uint64(tick)))
		leader.Tick()
		ready, _ := leader.Ready()
		if slices.ContainsFunc(ready.Messages, isRequest) {
			askedAt = append(askedAt, tick)
		}
	}
	require.Equal(t, []int{10}, askedAt)
}
