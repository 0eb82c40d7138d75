package workers_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/goid"
	"github.com/vivarium-go/vivarium/internal/base/workers"
)

// Every queued function runs once. No goroutine outlives the last member, or the bubble would not end.
func TestEverythingRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := workers.New()
		var ran, want atomic.Int64
		var members sync.WaitGroup
		for m := range 20 {
			c.Join()
			members.Go(func() {
				defer c.Leave()
				for i := range 200 {
					want.Add(1)
					c.Run(func(h *workers.Worker) {
						if (m+i)%3 == 0 {
							h.MayBlock()
						}
						ran.Add(1)
					})
				}
			})
		}
		members.Wait()
		synctest.Wait()
		require.Equal(t, want.Load(), ran.Load())
	})
}

// A chain of a hundred functions that wait for one another completes, because each gets its own goroutine.
func TestBlockedHinderNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := workers.New()
		c.Join()
		const n = 100
		done := make([]chan struct{}, n+1)
		for i := range done {
			done[i] = make(chan struct{})
		}
		for i := range n {
			c.Run(func(h *workers.Worker) {
				h.MayBlock()
				h.MayBlock() // a second call changes nothing
				<-done[i+1]
				close(done[i])
			})
		}
		c.Run(func(*workers.Worker) { close(done[n]) })
		<-done[0]
		c.Leave()
	})
}

// A function may end its goroutine, as a test's require does. The others go on.
func TestGoexit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := workers.New()
		c.Join()
		var ran atomic.Int64
		for range 20 {
			c.Run(func(h *workers.Worker) {
				h.MayBlock()
				ran.Add(1)
				runtime.Goexit()
			})
		}
		synctest.Wait()
		require.EqualValues(t, 20, ran.Load())
		c.Leave()
	})
}

func TestHandKnowsItsGoroutine(t *testing.T) {
	c := workers.New()
	c.Join()
	defer c.Leave()
	ids := make(chan [2]uint64)
	c.Run(func(h *workers.Worker) {
		h.MayBlock()
		ids <- [2]uint64{h.Goroutine, goid.Current()}
	})
	got := <-ids
	require.Equal(t, got[1], got[0])
	require.NotEqual(t, goid.Current(), got[0])
	workers.Self().MayBlock() // harmless without a pool
	require.Equal(t, goid.Current(), workers.Self().Goroutine)
}
