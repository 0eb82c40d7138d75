package redriven

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRedrivenIsASet(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var set Set
		var model [50]bool
		for range 10 {
			from := r.Int64N(40)
			to := from + r.Int64N(8)
			set.Add(from, to)
			for i := from; i < to; i++ {
				model[i] = true
			}
			removed := r.Int64N(40)
			set.Remove(removed)
			model[removed] = false
			var err error
			set, err = Parse(set.Encode())
			require.NoError(t, err)
			count := int64(0)
			for i, want := range model {
				if set.Has(int64(i)) != want || set.Count(0, int64(i)) != count || model[set.Next(int64(i))] {
					t.Fatalf("%+v is wrong at %d", set, i)
				}
				if want {
					count++
				}
			}
		}
	}
}

// scattered returns a set whose stretches are empty, full, sparse or dense, and its offsets.
func scattered(r *rand.Rand) (set Set, model []bool) {
	for range 8 {
		share := []float64{0, 0.001, 0.05, 0.5, 0.5, 0.99, 1}[r.IntN(7)]
		for range r.IntN(100_000) {
			model = append(model, r.Float64() < share)
			if offset := int64(len(model) - 1); model[offset] {
				set.Add(offset, offset+1)
			}
		}
	}
	return set, model
}

func TestLargeSetsAreStoredJoinedAndCut(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	withBitmaps := 0
	for range 10 {
		set, model := scattered(r)
		other, otherModel := scattered(r)
		end := r.Int64N(int64(len(model)))
		set.Truncate(end)
		set.Join(&other)

		offset, metadata := set.Encode()
		isLong := len(metadata) > RangesBytesMax
		require.Equal(t, isLong, strings.HasPrefix(metadata, bitmapFormat))
		if isLong {
			withBitmaps++
		}
		parsed, err := Parse(offset, metadata)
		require.NoError(t, err)
		for i := range max(len(model), len(otherModel)) + 10 {
			want := (int64(i) < end && model[i]) || (i < len(otherModel) && otherModel[i])
			if parsed.Has(int64(i)) != want {
				t.Fatalf("offset %d is wrong", i)
			}
		}
	}
	require.Greater(t, withBitmaps, 5)
}

func TestAnyMarksOfAMillionOffsetsTakeABitEach(t *testing.T) {
	var set Set
	for offset := int64(1); offset < 1_000_000; offset += 2 {
		set.Add(offset, offset+1)
	}
	set.Add(1<<40, 1<<62)
	offset, metadata := set.Encode()
	require.Less(t, len(metadata), 170_000)
	parsed, err := Parse(offset, metadata)
	require.NoError(t, err)
	require.True(t, slices.Equal(set.bounds, parsed.bounds))
}

func TestStoredBitmapsAreRead(t *testing.T) {
	set, err := Parse(10, "v2.AQcFAgg...") // a bitmap of 3 offsets after 1, and a range of 4 after 2
	require.NoError(t, err)
	require.Equal(t, Set{start: 10, bounds: []int64{11, 12, 13, 14, 16, 20}}, set)

	for _, damaged := range []string{"v2", "v2.", "v2....", "v2.AQc", "v2.AQ", "v2.AQA", "v2.!"} {
		_, err := Parse(10, damaged)
		require.ErrorIs(t, err, errFormat, damaged)
	}
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{"", "v1.1.2", "v1.1", "v2.1.1", "v2.AQI", "v2.AQcF..", "v2.AQc", "v1.0.1", "v1.1y2p0ij32e8e7.1"} {
		f.Add(int64(3), seed)
	}
	f.Fuzz(func(t *testing.T, offset int64, metadata string) {
		if set, err := Parse(offset, metadata); err == nil {
			require.IsIncreasing(t, append([]int64{-1, set.start}, set.bounds...))
			require.Zero(t, len(set.bounds)%2)
		}
	})
}
