package tokenbucket

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// A user that pauses as it is told gets the rate and one window more.
func TestBucket(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var b Bucket
	now, used := 0.0, 0.0
	for range 1000 {
		amount := 300 * rng.Float64()
		now += b.Use(now, amount, 100, 10)
		used += amount
	}
	require.InDelta(t, 100*(now+10), used, 0.01)
	require.False(t, b.Full(now+9))
	require.True(t, b.Full(now+11))
}

func TestRefusalTakesNothing(t *testing.T) {
	var b Bucket
	require.True(t, b.Take(0, 2, 1, 3))
	require.False(t, b.Take(0, 2, 1, 3))
	require.True(t, b.Take(1, 2, 1, 3))
}

func TestResizeKeepsTheDebt(t *testing.T) {
	var b Bucket
	b.Resize(1000, 1)
	require.InDelta(t, 0.02, b.Use(0, 1020, 1000, 1), 1e-9)
	b.Resize(10, 1)
	require.InDelta(t, 1, b.Use(1, 0, 10, 1), 1e-9)
}
