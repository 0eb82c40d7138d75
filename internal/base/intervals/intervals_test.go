package intervals

import (
	"math/bits"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func ofBits(mask uint64) Set {
	s := Set{}
	for i := range int64(64) {
		if mask>>i&1 == 1 {
			s = s.Append(i, i+1)
		}
	}
	return s
}

func TestSetsAgreeWithBitmaps(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range 500 {
		a, b := rng.Uint64()>>(i%65), rng.Uint64()<<(i%67)
		require.Equal(t, ofBits(a|b), ofBits(a).Union(ofBits(b)))
		require.Equal(t, ofBits(a&^b), ofBits(a).Without(ofBits(b)))
		require.EqualValues(t, bits.OnesCount64(a&0xffff00), ofBits(a).Count(8, 24))
	}
}

func TestCoarsenFillsTheNarrowestGaps(t *testing.T) {
	require.Equal(t, Set{{1, 4}, {20, 25}}, Set{{1, 2}, {3, 4}, {20, 21}, {24, 25}}.Coarsen(2))
}

func TestText(t *testing.T) {
	text, err := Set{{1, 3}, {6, 10}}.MarshalText()
	require.NoError(t, err)
	require.Equal(t, "AQIDBA", string(text))
	require.Error(t, new(Set).UnmarshalText([]byte("AQID")))
}

func FuzzUnmarshalText(f *testing.F) {
	seed, _ := Of(3, 9).Union(From(100)).MarshalText()
	f.Add(seed)
	f.Fuzz(func(t *testing.T, text []byte) {
		var set, again Set
		if set.UnmarshalText(text) != nil {
			return
		}
		text, _ = set.MarshalText()
		require.NoError(t, again.UnmarshalText(text))
		require.Equal(t, set, again)
	})
}
