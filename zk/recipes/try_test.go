package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

type tryFunc = func(context.Context) (*recipes.Grant, error)

// distant connects a client whose requests take a round trip of twice the delay.
func (w *world) distant(delay time.Duration) *zk.Client {
	c := w.Connect()
	for _, id := range w.IDs() {
		w.Memory.Delay(w.ClientHost(c), zktest.Host(id), delay)
	}
	return c
}

func TestSimultaneousTriesTakeAllFreePermits(t *testing.T) {
	for permits, want := range map[int]int64{100: 20, 7: 7, 1: 1} {
		bubble(t, func(w *world) {
			s := recipes.NewSemaphore(w.distant(time.Millisecond), "/s", permits)
			var granted atomic.Int64
			var callers sync.WaitGroup
			for range 20 {
				callers.Go(func() {
					_, err := s.TryAcquire(w.ctx)
					if err == nil {
						granted.Add(1)
					} else if !errors.Is(err, recipes.ErrTaken) {
						t.Error(err)
					}
				})
			}
			callers.Wait()
			require.Equal(t, want, granted.Load())
			require.Len(t, w.children("/s/leases"), int(want))
		})
	}
}

// stalled starts a try, and holds the request with which it would give up. resume lets it go on.
func (w *world) stalled(c *zk.Client, try tryFunc) (resume func() error) {
	givesUp := func(r *zktest.Request) bool { return r.Op == zktest.Delete || r.Op == zktest.Multi }
	held := w.Inject(zktest.AnyOp, zktest.Fault{Session: c.SessionID(), When: givesUp, Hold: true})
	r := background(func() (*recipes.Grant, error) { return try(w.ctx) })
	held.Wait(1)
	return func() error {
		held.Remove()
		return r.failure()
	}
}

func TestTryThatRefusesAnotherBecomesTheHolder(t *testing.T) {
	bubble(t, func(w *world) {
		holder := w.lock(w.Connect()).get(t)
		slow := w.Connect()
		resume := w.stalled(slow, recipes.NewMutex(slow, "/l/m").TryLock)
		require.NoError(t, holder.Release(w.ctx))

		_, err := recipes.NewMutex(w.Connect(), "/l/m").TryLock(w.ctx)
		require.ErrorIs(t, err, recipes.ErrTaken)
		require.NoError(t, resume())
	})
}

func TestFailingWriterRefusesNoReader(t *testing.T) {
	bubble(t, func(w *world) {
		m := recipes.NewRWMutex(w.Connect(), "/rw")
		_, err := m.RLock(w.ctx)
		require.NoError(t, err)
		slow := w.Connect()
		resume := w.stalled(slow, recipes.NewRWMutex(slow, "/rw").TryLock)

		_, err = m.TryRLock(w.ctx)
		require.NoError(t, err)
		require.ErrorIs(t, resume(), recipes.ErrTaken)
		require.Len(t, w.children("/rw"), 2)
	})
}

// A waiter counts the leases just before a try creates the last one. It creates its own before or after the try counts.
func TestTryLeavesAPermitForAWaiter(t *testing.T) {
	for _, waiterFirst := range []bool{true, false} {
		bubble(t, func(w *world) {
			w.acquire(w.Connect()).get(t)
			trying, waiting := w.Connect(), w.Connect()
			tryCreates := w.Inject(zktest.Create, zktest.Fault{Session: trying.SessionID(), Hold: true})
			try := background(func() (*recipes.Grant, error) { return recipes.NewSemaphore(trying, "/s", 2).TryAcquire(w.ctx) })
			tryCreates.Wait(1)
			waiterCreates := w.Inject(zktest.Multi, zktest.Fault{Session: waiting.SessionID(), Hold: true})
			waiter := w.acquire(waiting)
			waiterCreates.Wait(1)
			tryCounts := w.Inject(zktest.Children, zktest.Fault{Session: trying.SessionID(), Hold: true})
			tryCreates.Remove()
			tryCounts.Wait(1)

			if waiterFirst {
				waiterCreates.Remove()
				waiter.get(t)
			}
			tryCounts.Remove()
			require.ErrorIs(t, try.failure(), recipes.ErrTaken)
			waiterCreates.Remove()
			waiter.get(t)
			require.Len(t, w.children("/s/leases"), 2)
		})
	}
}

// Callers at different distances poll or wait. There are never too many holders, and those who wait get their turns.
func TestTriesBesideWaiters(t *testing.T) {
	const permits = 3
	kinds := map[string]func(c *zk.Client, i int) (try, wait tryFunc, weight int64){
		"mutex": func(c *zk.Client, _ int) (_, _ tryFunc, _ int64) {
			m := recipes.NewMutex(c, "/x")
			return m.TryLock, m.Lock, permits
		},
		"semaphore": func(c *zk.Client, _ int) (_, _ tryFunc, _ int64) {
			s := recipes.NewSemaphore(c, "/x", permits)
			return s.TryAcquire, s.Acquire, 1
		},
		"rwmutex": func(c *zk.Client, i int) (_, _ tryFunc, _ int64) {
			m := recipes.NewRWMutex(c, "/x")
			if i < permits {
				return m.TryRLock, m.RLock, 1
			}
			return m.TryLock, m.Lock, permits
		},
	}
	for name, kind := range kinds {
		for _, seed := range sim.Seeds(t, "1", "1") {
			t.Run(fmt.Sprint(name, seed), func(t *testing.T) {
				bubble(t, func(w *world) {
					var holding atomic.Int64
					var callers sync.WaitGroup
					for i := range 7 {
						rng := rand.New(rand.NewPCG(seed, uint64(i)))
						try, wait, weight := kind(w.distant(time.Duration(1+rng.IntN(5))*time.Millisecond), i)
						callers.Go(func() {
							for range 40 {
								take := try
								if rng.IntN(8) == 0 {
									take = wait
								}
								g, err := take(w.ctx)
								if errors.Is(err, recipes.ErrTaken) {
									continue
								}
								if err != nil {
									t.Error(err)
									return
								}
								if holding.Add(weight) > permits {
									t.Error("too many holders")
								}
								testwait.Sleep(time.Duration(rng.IntN(60)) * time.Millisecond)
								holding.Add(-weight)
								if err := g.Release(w.ctx); err != nil {
									t.Error(err)
								}
							}
						})
					}
					callers.Wait()
				})
			})
		}
	}
}
