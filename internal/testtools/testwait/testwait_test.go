package testwait_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

func TestSleepNeedsABubble(t *testing.T) {
	require.Panics(t, func() { testwait.Sleep(time.Nanosecond) })
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		testwait.Sleep(time.Hour)
		require.Equal(t, time.Hour, time.Since(began))
	})
}

// panickingTest turns a failure into a panic with the failure's message.
type panickingTest struct{}

func (panickingTest) Helper() {}

func (panickingTest) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

func TestUntil(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checks := 0
		testwait.Until(panickingTest{}, "the fifth check", func() bool {
			checks++
			return checks == 5
		})
		require.Equal(t, 5, checks)

		require.PanicsWithValue(t, "waited 30s until the leader returns", func() {
			testwait.Until(panickingTest{}, "the leader returns", func() bool { return false })
		})
	})
}
