package crash

import (
	"testing"
	"testing/synctest"
	"time"
)

// Under the race detector, with two processors or more, this test crashes Go's runtime.
func TestDueTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 8 {
			go func() {
				for range 100_000 {
					<-time.After(0)
				}
			}()
		}
		synctest.Wait()
	})
}
