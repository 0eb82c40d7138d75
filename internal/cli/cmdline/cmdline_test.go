//go:build integration

package cmdline

import (
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

func TestMistakesAreUsageErrors(t *testing.T) {
	for _, arg := range []string{"-unknown", "stray"} {
		err := Parse(NewFlags("test"), []string{arg}, io.Discard)
		require.ErrorIs(t, err, ErrUsage)
		require.ErrorContains(t, err, arg)
	}
}

func TestEachLongOutageIsReportedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &watchedNetwork{outages: map[string]*outage{}}
		for range 2 {
			require.Empty(t, n.note("a", io.EOF))
			require.Empty(t, n.note("a", io.EOF))
			testwait.Sleep(2 * NoticeDelay)
			require.Equal(t, "EOF; still trying", n.note("a", io.EOF))
			require.Empty(t, n.note("a", io.EOF))
			require.Empty(t, n.note("a", nil))
		}
	})
}
