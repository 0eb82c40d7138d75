package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseState(f *testing.F) {
	f.Add((&State{Next: 9, Recall: 2, Runs: []Run{{First: 3, Last: 4, Count: 1, Due: 7, Key: 5}, {First: 6, Last: 6, Fate: Rejected, Due: 8}}}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := ParseNamedState(b, nil)
		if err != nil {
			return
		}
		again, err := ParseNamedState(s.Encode(), nil)
		require.NoError(t, err)
		require.Equal(t, s, again)
		require.LessOrEqual(t, s.Pending(), int64(PendingMax))
	})
}

func FuzzParseNamedState(f *testing.F) {
	seed := &State{Next: 9, Runs: []Run{{First: 1, Last: 1, Cancelled: true}, {First: 3, Last: 3, Name: 5}, {First: 4, Last: 4}}}
	f.Add(seed.Encode(), seed.EncodeNames())
	f.Fuzz(func(t *testing.T, state, names []byte) {
		s, err := ParseNamedState(state, names)
		if err != nil {
			return
		}
		again, err := ParseNamedState(s.Encode(), s.EncodeNames())
		require.NoError(t, err)
		require.Equal(t, s, again)
	})
}
