package retry

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSleepEndsWithTheDelayOrTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		start := time.Now()
		require.NoError(t, Sleep(ctx, time.Second))
		require.Equal(t, time.Second, time.Since(start))
		require.ErrorIs(t, Sleep(ctx, time.Hour), context.DeadlineExceeded)
		require.Equal(t, 3*time.Second, time.Since(start))
		require.ErrorIs(t, Sleep(ctx, 0), context.DeadlineExceeded)
	})
}

func TestDelayDoublesUpToMax(t *testing.T) {
	for failures, want := range map[int]time.Duration{-1: 5, 0: 5, 1: 5, 2: 10, 3: 20, 4: 33, 64: 33, math.MaxInt: 33} {
		require.Equal(t, want, Backoff{First: 5, Max: 33}.Delay(failures), "after %d failures", failures)
	}
	require.EqualValues(t, 3, Backoff{First: 5, Max: 3}.Delay(1))
	require.EqualValues(t, int64(math.MaxInt64), Backoff{First: time.Hour, Max: math.MaxInt64}.Delay(40))
}

func TestJitterTakesOffAtMostHalf(t *testing.T) {
	least, most := func(int64) int64 { return 0 }, func(n int64) int64 { return n - 1 }
	require.EqualValues(t, 100, Jitter(100, least))
	require.EqualValues(t, 50, Jitter(100, most))
	require.EqualValues(t, 1, Jitter(1, most))
}
