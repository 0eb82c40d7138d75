package wake

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// With sync.Once the second caller would stop virtual time.
func TestOnceLetsVirtualTimeGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var once Once
		var callers sync.WaitGroup
		calls, seen := 0, make([]int, 3)
		for i := range seen {
			callers.Go(func() {
				once.Do(func() { time.Sleep(time.Hour); calls++ })
				seen[i] = calls
			})
		}
		callers.Wait()
		require.Equal(t, []int{1, 1, 1}, seen)
	})
}
