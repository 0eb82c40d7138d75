package slab

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSlabs: what is taken is nobody else's, zero, and bounded by what was asked for.
func TestSlabs(t *testing.T) {
	var values Values[[2]int]
	var bytes Bytes
	var taken []*[2]int
	var texts [][]byte
	for i := range 100 {
		v := values.Take(100 - i)
		require.Zero(t, *v)
		v[0], v[1] = i, i
		taken = append(taken, v)

		size := 1 + i%7
		b := bytes.Take(size, 100-i)
		require.Empty(t, b)
		require.Equal(t, size, cap(b), "appending more moves elsewhere")
		for range size {
			b = append(b, byte(i))
		}
		texts = append(texts, b)
	}
	for i := range 100 {
		require.Equal(t, [2]int{i, i}, *taken[i])
		for _, c := range texts[i] {
			require.Equal(t, byte(i), c)
		}
	}
	require.LessOrEqual(t, len(values.free), slabValuesMax)

	values, bytes = Values[[2]int]{}, Bytes{}
	values.Take(0)
	bytes.Take(slabBytesMax, 100)
	bytes.Take(10, 0)
	require.Nil(t, values.free, "what was taken alone is not kept")
	require.Nil(t, bytes.free)
	require.Empty(t, bytes.Take(0, 0))
}
