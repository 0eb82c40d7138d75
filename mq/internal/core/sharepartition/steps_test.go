package sharepartition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestPauseEndsOnlyLocksOfOtherProcesses(t *testing.T) {
	for holder, want := range map[Holder]int{1 | InProcess: 1, 1: 0} {
		p := NewPartition(0, "", &share.Settings{DeliveriesMax: 5, LocksMax: 1, LockDuration: 1000}, share.State{})
		p.Acquire(0, &Fetch{Holder: holder, Records: 1, Bytes: 1}, oneBatch(1))

		p.Paused(5000)
		p.Tick(5999)
		require.Equal(t, want, p.lockCount)
		p.Tick(6000)
		require.Zero(t, p.lockCount)
	}
}
