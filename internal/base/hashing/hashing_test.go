package hashing

import (
	"context"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

var processors = runtime.GOMAXPROCS(0)

func TestHalfOfTheProcessorsWhateverGOMAXPROCSBecomes(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(processors + 2))
	ended, cancel := context.WithCancel(t.Context())
	cancel()

	var hold func(turns int) error
	hold = func(turns int) error {
		if turns > 0 {
			return Do(t.Context(), func() error { return hold(turns - 1) })
		}
		for range 64 { // with a free turn, each call would take it half of the time
			require.ErrorIs(t, Do(ended, func() error { return nil }), context.Canceled)
		}
		return nil
	}
	for range 2 {
		require.NoError(t, hold(max(1, processors/2)))
	}
}
