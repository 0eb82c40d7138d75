package limits

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// stalledClient reads nothing, and releases its bytes when it is disconnected.
type stalledClient struct {
	OutputAccount
	budget *OutputBudget
	why    error
}

func stall(t *testing.T, budget *OutputBudget, bytes int64) *stalledClient {
	c := &stalledClient{budget: budget}
	c.Client = c
	require.True(t, budget.ForceReserve(&c.OutputAccount, bytes))
	return c
}

func (c *stalledClient) MarkAlive() {}

func (c *stalledClient) HangUp(why error) {
	c.why = why
	c.budget.Release(&c.OutputAccount, c.bytes)
}

func TestWaitingReplyEvictsTheLongestStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		budget := &OutputBudget{Max: 100}
		reading, stalled := stall(t, budget, 20), stall(t, budget, 20)
		budget.Progress(&reading.OutputAccount, false)
		require.True(t, budget.Tight.Load())

		began, waiter := time.Now(), &OutputAccount{Client: new(stalledClient)}
		require.False(t, budget.TryReserve(waiter, 20))
		require.True(t, budget.Wait(t.Context(), waiter, 20))
		require.Equal(t, outputGrace, time.Since(began))
		require.ErrorIs(t, stalled.why, ErrOutputFull)
		require.NoError(t, reading.why)
		require.EqualValues(t, 40, budget.Bytes())
	})
}

func TestNearlyFullBudgetGivesNoGrace(t *testing.T) {
	budget := &OutputBudget{Max: 100}
	first, second := stall(t, budget, 40), stall(t, budget, 40)
	require.ErrorIs(t, first.why, ErrOutputFull)
	require.False(t, budget.ForceReserve(&second.OutputAccount, 61))
}

func TestRateSavesOneSecondAtMost(t *testing.T) {
	var rate Rate
	for _, now := range []time.Duration{0, time.Hour} {
		require.True(t, rate.Take(1, now))
		require.False(t, rate.Take(1, now+time.Second/2))
	}
}
