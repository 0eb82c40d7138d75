package redriven

import (
	"math/rand/v2"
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

func FuzzParse(f *testing.F) {
	for _, seed := range []string{"", "v1.1.2", "v1.1", "v2.1.1", "v1.0.1", "v1.1y2p0ij32e8e7.1"} {
		f.Add(int64(3), seed)
	}
	f.Fuzz(func(t *testing.T, offset int64, metadata string) {
		if set, err := Parse(offset, metadata); err == nil {
			require.IsIncreasing(t, append([]int64{-1, set.start}, set.bounds...))
			require.Zero(t, len(set.bounds)%2)
		}
	})
}
