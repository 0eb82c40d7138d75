package recipes_test

import (
	"context"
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
