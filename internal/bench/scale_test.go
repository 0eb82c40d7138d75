package bench

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestScaling takes every figure at a size that takes no time, and starts again on the data.
func TestScaling(t *testing.T) {
	told := map[int]float64{}
	s := &Scaling{Dir: t.TempDir(), Size: 3, Idle: 50 * time.Millisecond, Each: time.Minute, Tell: func(row int, v float64, err error) {
		require.NoError(t, err, ScaleRows[row].Name)
		told[row] = v
	}}
	require.NoError(t, s.Start(t.Context()))
	require.NoError(t, s.Partitions(t.Context()))
	s.Topics(t.Context())
	require.NoError(t, s.Znodes(t.Context()))
	s.Megabytes(t.Context())
	require.NoError(t, s.Close())
	require.NoError(t, s.Start(t.Context()))
	require.NoError(t, s.Grow(t.Context()))
	require.NoError(t, s.AwaitServing(t.Context(), 2))
	require.NoError(t, s.Close())
	s.Files(t.Context())
	require.Len(t, told, len(ScaleRows)-2, "all but the restarts, which the command times")
}

func TestGrowth(t *testing.T) {
	require.Equal(t, "size^2.0", Growth([]int{10, 100}, []float64{1, 100}))
	require.Equal(t, "size^0.0", Growth([]int{1, 10, 100}, []float64{9, 3, 3}))
	require.Empty(t, Growth([]int{10}, []float64{1}))
}
