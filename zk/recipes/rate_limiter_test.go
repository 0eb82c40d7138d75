package recipes_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// passes records when calls of Wait have returned, in virtual time.
type passes struct {
	mu    sync.Mutex
	times []time.Time
}

// wait calls Wait, and records a success.
func (p *passes) wait(ctx context.Context, l *recipes.RateLimiter) error {
	err := l.Wait(ctx)
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.times = append(p.times, time.Now())
	}
	return err
}

// mostWithin returns the greatest number of passes in any span of this length.
func (p *passes) mostWithin(span time.Duration) (most int) {
	for i, first := range p.times {
		end, _ := slices.BinarySearchFunc(p.times, first.Add(span), time.Time.Compare)
		most = max(most, end-i)
	}
	return most
}

// delayService makes each of the service's requests take a round trip of 2 ms.
func (w *world) delayService() {
	for _, id := range w.IDs() {
		w.Memory.Delay(serviceHost, zktest.Host(id), time.Millisecond)
	}
}

func TestRateIsSharedAndReached(t *testing.T) {
	for _, interval := range []time.Duration{100 * time.Millisecond, time.Millisecond} { // the second is below a round trip
		bubble(t, func(w *world) {
			w.delayService()
			ctx, cancel := context.WithTimeout(w.ctx, 600*interval)
			defer cancel()
			var all passes
			var callers sync.WaitGroup
			var counts [3]passes
			for i := range counts {
				l := recipes.NewRateLimiter(w.shared(), "/limits/mail", interval)
				for range 20 {
					callers.Go(func() {
						for all.wait(ctx, l) == nil {
							counts[i].mu.Lock()
							counts[i].times = append(counts[i].times, time.Now())
							counts[i].mu.Unlock()
						}
					})
				}
			}
			callers.Wait()

			require.LessOrEqual(t, all.mostWithin(100*interval), 101)
			require.Greater(t, len(all.times), 500)
			for i := range counts {
				require.Greater(t, len(counts[i].times), 120, "the processes take turns")
			}
		})
	}
}

// Each caller gives up before a write could complete.
func TestCallersThatGiveUpCostNoSlots(t *testing.T) {
	bubble(t, func(w *world) {
		w.delayService()
		l := recipes.NewRateLimiter(w.shared(), "/limit", 100*time.Millisecond)
		var all passes
		for range 1000 {
			brief, cancel := context.WithTimeout(w.ctx, 1100*time.Microsecond)
			_ = all.wait(brief, l)
			cancel()
		}
		require.GreaterOrEqual(t, len(all.times), 9)

		soon, cancel := context.WithTimeout(w.ctx, 250*time.Millisecond)
		defer cancel()
		require.NoError(t, recipes.NewRateLimiter(w.shared(), "/limit", 100*time.Millisecond).Wait(soon))
	})
}

// Replicas get five times as many requests as the rate allows, and make a limiter for each.
func TestOverloadedLimiterPassesMostOfItsRate(t *testing.T) {
	const interval, slots, overload = time.Second, 100, 5
	cancelAfter := func(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
		ctx, cancel := context.WithCancel(parent)
		time.AfterFunc(d, cancel)
		return ctx, cancel
	}
	for name, load := range map[string]struct {
		replicas  int
		patience  time.Duration
		giveUp    func(context.Context, time.Duration) (context.Context, context.CancelFunc)
		passesMin int
	}{
		"short deadlines":           {3, 100 * time.Millisecond, context.WithTimeout, 80},
		"long deadlines":            {1, 2 * time.Second, context.WithTimeout, 95},
		"cancellations":             {3, 100 * time.Millisecond, cancelAfter, 70},
		"many replicas that cancel": {10, time.Second, cancelAfter, 70},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				w.delayService()
				run, stop := context.WithTimeout(w.ctx, slots*interval)
				defer stop()
				var all passes
				var requests sync.WaitGroup
				for seed := range uint64(load.replicas) {
					s := w.shared()
					rng := rand.New(rand.NewPCG(seed, 0))
					requests.Go(func() {
						for run.Err() == nil {
							requests.Go(func() {
								ctx, cancel := load.giveUp(run, load.patience)
								defer cancel()
								_ = all.wait(ctx, recipes.NewRateLimiter(s, "/limit", interval))
							})
							time.Sleep(time.Duration(rng.ExpFloat64() * float64(interval) * float64(load.replicas) / overload))
						}
					})
				}
				requests.Wait()
				require.GreaterOrEqual(t, len(all.times), load.passesMin)
				require.Equal(t, 1, all.mostWithin(interval-time.Millisecond))

				soon, cancel := context.WithTimeout(w.ctx, interval+100*time.Millisecond)
				defer cancel()
				require.NoError(t, recipes.NewRateLimiter(w.shared(), "/limit", interval).Wait(soon), "the callers have left a backlog")
			})
		})
	}
}

// Each caller is a new process, and the leader's clock differs from the callers'.
func TestNoSlotIsReservedBeyondTheDeadline(t *testing.T) {
	for _, offset := range []time.Duration{-time.Hour, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			network, machine := zk.NewMemoryNetwork(), clock.NewMachine()
			machine.Set(offset)
			memnet.Attach(memnet.Of(network), clock.Machines{1: machine})
			e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Network: network})
			require.NoError(t, err)
			defer e.Close()
			waitFor := func(patience time.Duration) error {
				s := recipes.NewSharedSession(e.Connect)
				defer s.Close()
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				return recipes.NewRateLimiter(s, "/limit", time.Minute).Wait(ctx)
			}

			began := time.Now()
			require.NoError(t, waitFor(time.Second))
			for range 2 {
				require.ErrorIs(t, waitFor(29*time.Second), context.DeadlineExceeded)
			}
			require.Equal(t, 58*time.Second, time.Since(began), "a caller waits until its deadline")
			require.NoError(t, waitFor(3*time.Second))
			require.Equal(t, time.Minute, time.Since(began))
		})
	}
}

func TestOccasionalCallerPassesBesideABacklog(t *testing.T) {
	bubble(t, func(w *world) {
		w.delayService()
		busy := recipes.NewRateLimiter(w.shared(), "/limit", time.Second)
		for range 100 {
			background(func() (any, error) { return nil, busy.Wait(w.ctx) })
		}

		occasional := recipes.NewRateLimiter(w.shared(), "/limit", time.Second)
		for range 10 {
			time.Sleep(3100 * time.Millisecond)
			ctx, cancel := context.WithTimeout(w.ctx, 2100*time.Millisecond)
			require.NoError(t, occasional.Wait(ctx))
			cancel()
		}
	})
}

func TestEachCallUsesUpItsOwnInterval(t *testing.T) {
	bubble(t, func(w *world) {
		s := w.shared()
		began := time.Now()
		var calls []*result[time.Duration]
		for _, ms := range []time.Duration{500, 10, 30, 200, 10} {
			calls = append(calls, background(func() (time.Duration, error) {
				err := recipes.NewRateLimiter(s, "/limit", ms*time.Millisecond).Wait(w.ctx)
				return time.Since(began), err
			}))
		}
		first := calls[0].get(t)
		for i, ms := range []time.Duration{0, 500, 510, 540, 740} {
			require.Equal(t, ms*time.Millisecond, calls[i].get(t)-first)
		}
	})
}

func TestEmptyWaitQueuesAreFreed(t *testing.T) {
	bubble(t, func(w *world) {
		s := w.shared()
		callEachPath := func() {
			for customer := range 20 {
				ctx, cancel := context.WithTimeout(w.ctx, 100*time.Millisecond)
				_ = recipes.NewRateLimiter(s, fmt.Sprint("/limits/", customer), time.Hour).Wait(ctx)
				cancel()
			}
		}
		for range 2 { // the first calls pass, and the second ones give up
			callEachPath()
			synctest.Wait()
			require.Zero(t, s.SlotQueues())
		}

		w.cutServiceOff()
		callEachPath()
		require.NotZero(t, s.SlotQueues())
		time.Sleep(time.Minute)
		require.Zero(t, s.SlotQueues())
	})
}

func TestIntervalWithoutAUnitIsRefused(t *testing.T) {
	bubble(t, func(w *world) {
		s := w.shared()
		require.NoError(t, recipes.NewRateLimiter(s, "/limit", time.Microsecond).Wait(w.ctx))

		err := recipes.NewRateLimiter(s, "/limit", 10).Wait(w.ctx)
		require.ErrorIs(t, err, zk.ErrBadArguments)
		require.ErrorContains(t, err, "time.Second/10")
	})
}

func TestIdleLimiterPassesOneCallAtOnce(t *testing.T) {
	bubble(t, func(w *world) {
		l := recipes.NewRateLimiter(w.shared(), "/limit", 10*time.Second)
		wait := func() (any, error) { return nil, l.Wait(w.ctx) }
		require.False(t, background(wait).pending())
		time.Sleep(15 * time.Second)
		require.False(t, background(wait).pending())
		second := background(wait)
		time.Sleep(9 * time.Second)
		require.True(t, second.pending())
		second.get(t)
	})
}

func TestLateResponseGivesNoSlot(t *testing.T) {
	bubble(t, func(w *world) {
		w.Put("/limit", "")
		var all passes
		late := recipes.NewRateLimiter(w.shared(), "/limit", 400*time.Millisecond)
		held := w.Inject(zktest.Set, zktest.Fault{Hold: true})
		waiting := background(func() (any, error) { return nil, all.wait(w.ctx, late) })
		held.Wait(1)
		for _, id := range w.IDs() {
			w.Memory.PartitionOneWay(zktest.Host(id), serviceHost)
		}
		held.Remove()
		synctest.Wait()

		prompt := recipes.NewSharedSession(w.ConnectContext)
		defer prompt.Close()
		require.NoError(t, all.wait(w.ctx, recipes.NewRateLimiter(prompt, "/limit", 400*time.Millisecond)))
		w.Heal()
		waiting.get(t)
		require.Equal(t, 1, all.mostWithin(300*time.Millisecond))
	})
}

func TestClockThatGoesBackStopsNoLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, machine := zk.NewMemoryNetwork(), clock.NewMachine()
		memnet.Attach(memnet.Of(network), clock.Machines{1: machine})
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Network: network})
		require.NoError(t, err)
		defer e.Close()
		s := recipes.NewSharedSession(e.Connect)
		defer s.Close()

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		l := recipes.NewRateLimiter(s, "/limit", time.Second)
		var all passes
		for _, offset := range []time.Duration{0, time.Hour, -time.Hour, 0} {
			machine.Set(offset)
			for range 5 {
				require.NoError(t, all.wait(ctx, l))
			}
		}
		require.LessOrEqual(t, all.mostWithin(5*time.Second), 6)
	})
}

func TestRateLimiterRefusesBadInput(t *testing.T) {
	bubble(t, func(w *world) {
		s := w.shared()
		w.Put("/config", "blue")
		for want, l := range map[string]*recipes.RateLimiter{
			"must be positive":  recipes.NewRateLimiter(s, "/limit", 0),
			"a path of its own": recipes.NewRateLimiter(s, "/config", time.Second),
			"wait for relative": recipes.NewRateLimiter(s, "relative", time.Second),
		} {
			err := l.Wait(w.ctx)
			require.ErrorIs(t, err, zk.ErrBadArguments)
			require.ErrorContains(t, err, want)
		}
	})
}
