package leaderepoch

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCache(t *testing.T) {
	var c Cache
	endFor := func(asked int32) [2]int64 {
		epoch, end := c.EndOffsetFor(asked, 20)
		return [2]int64{int64(epoch), end}
	}
	require.Equal(t, int32(-1), c.Latest())
	require.Equal(t, [2]int64{-1, -1}, endFor(3))

	c = c.Assign(1, 0).Assign(1, 5).Assign(3, 10)
	c = c.Assign(2, 10) // nothing was appended in 3
	c = c.Assign(2, 11).Assign(5, 12)
	require.Equal(t, int32(5), c.Latest())
	for asked, want := range [][2]int64{{0, 0}, {1, 10}, {2, 12}, {2, 12}, {2, 12}, {5, 20}, {-1, -1}} {
		require.Equal(t, want, endFor(int32(asked)), "epoch %d", asked)
	}

	c = c.TruncateStart(10)
	require.Equal(t, Cache{{2, 10}, {5, 12}}, c)
	c = c.TruncateStart(12)
	require.Equal(t, Cache{{5, 12}}, c)
	require.Empty(t, c.TruncateEnd(12))
}

func TestStoredStartEpoch(t *testing.T) {
	for _, c := range []Cache{{{4, 99}}, {{4, 99}, {5, 100}}, {{4, 99}, {5, 120}}, {{4, 100}}, {{4, 100}, {5, 101}}} {
		stored := c.Stored(100)
		require.EqualValues(t, 100, stored[0].Start, "a repair takes this for the log start")
		require.Equal(t, c, FromStored(slices.Clone(stored)))
		require.Equal(t, slices.Clone(c).TruncateStart(100), Cache(stored).TruncateStart(100), "as an earlier release opens it")
	}
}

func TestDeletedEpochsEndAtTheLogStart(t *testing.T) {
	c := Cache{{2, 9}, {5, 10}}
	for asked := range int32(5) {
		epoch, end := c.EndOffsetWithin(asked, 10, 20)
		require.Equal(t, Entry{asked, 10}, Entry{epoch, end})
	}
}
