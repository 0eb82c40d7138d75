package queuehost

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCostlyDeletionWaitsForADayAtMost(t *testing.T) {
	var b writeBudget
	require.True(t, b.allows(1, debtMax, 0))
	b.spend(debtMax, 0)

	require.False(t, b.allows(1, 100, 99))
	require.True(t, b.allows(2, 100, 100))
	require.False(t, b.allows(deferMillisMax, 1<<30, 0))
	require.True(t, b.allows(deferMillisMax+1, 1<<30, 0))
	b.spend(1<<30, 0)

	require.False(t, b.allows(deferMillisMax+2, 100, 0))
	require.True(t, b.allows(deferMillisMax+2, 100, 100), "the debt is bounded")
}

func TestBusyPeriodPaysForItsLastDeletion(t *testing.T) {
	var b writeBudget
	b.spend(0, 1<<30)
	require.False(t, b.allows(1, 1<<20, 0))
	require.True(t, b.allows(1+savingsWaitMillis, 1<<20, 0))
	b.spend(1<<20, 0)

	require.False(t, b.allows(2*savingsWaitMillis, 1<<20, 0))
	require.False(t, b.allows(9*savingsWaitMillis, 1<<20, 0))
}
