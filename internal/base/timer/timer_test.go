package timer_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/timer"
)

// With a duration of 0 this test can crash under the race detector.
func TestSoonestFunctionsInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var calls sync.WaitGroup
		for range 8 {
			calls.Go(func() {
				for range 500 {
					calls.Add(1)
					time.AfterFunc(timer.Soonest, calls.Done)
				}
			})
		}
		calls.Wait()
		require.Equal(t, time.Nanosecond, time.Since(began))
	})
}

// This is the program in testdata/crash with the workaround. It is most sensitive under the race detector.
func TestElapsedWaitsInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var waiters sync.WaitGroup
		for range 8 {
			waiters.Go(func() {
				reused := time.NewTimer(time.Hour)
				for range 20_000 {
					<-timer.After(0)
					<-timer.Reset(reused, -time.Second)
				}
				<-timer.After(time.Second)
				<-timer.Reset(reused, time.Minute)
			})
		}
		waiters.Wait()
		require.Equal(t, time.Minute+time.Second, time.Since(began))
	})
}
