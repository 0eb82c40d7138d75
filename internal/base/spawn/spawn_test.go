package spawn

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestCloseWaitsForAGoroutineThatStartsMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group
		ran := false
		g.Go(func() {
			synctest.Wait() // until Close waits
			g.Go(func() { ran = true })
		})
		g.Close()
		require.True(t, ran)
	})
}

func TestNothingRunsAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 1000 {
			var g Group
			runs := 0
			go g.Go(func() { runs++ })
			g.Close()
			runsAtClose := runs

			g.Go(func() { runs++ })
			synctest.Wait()
			require.Equal(t, runsAtClose, runs)
		}
	})
}
