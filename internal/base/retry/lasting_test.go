package retry

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

func TestWhileWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reportsWithin := func(d time.Duration) (reports []time.Duration) {
			stop := WhileWaiting(func(waited time.Duration) { reports = append(reports, waited) })
			testwait.Sleep(d)
			stop()
			testwait.Sleep(time.Hour)
			stop()
			return reports
		}

		require.Empty(t, reportsWithin(4*time.Second))
		require.Equal(t, []time.Duration{5 * time.Second, 65 * time.Second, 125 * time.Second}, reportsWithin(3*time.Minute))
	})
}
