package beat

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

func TestTimersFireTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const period = 25 * time.Millisecond
		begin, early := time.Now(), New(period)
		testwait.Sleep(7 * time.Millisecond)
		late := New(period)
		for i := range time.Duration(3) {
			require.Equal(t, (i+1)*period, (<-early.C).Sub(begin))
			require.Equal(t, (i+1)*period, (<-late.C).Sub(begin))
			early.Again()
			testwait.Sleep(time.Millisecond)
			late.Again()
		}
	})
}

func TestWithin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Equal(t, Rest+1, Within(Rest+1), "too short to give up a beat")
		for d := 2 * Rest; d < 5*Rest; d += 17 * time.Millisecond {
			got := Within(d)
			require.True(t, d-Rest < got && got <= d, "%v for %v", got, d)
			require.Zero(t, time.Now().Add(got).UnixNano()%int64(Rest))
			testwait.Sleep(d)
		}
	})
}
