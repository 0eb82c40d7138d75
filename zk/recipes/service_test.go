package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestLastingConfigWatchOnALaggingServer(t *testing.T) {
	bubble(t, func(w *world) {
		leader := w.WaitLeader()
		follower := leader%3 + 1
		w.Put("/value", "old")
		first := w.ConnectTo(leader)
		clients := make(chan *zk.Client, 2)
		clients <- first
		clients <- w.ConnectTo(follower)
		s := recipes.NewSharedSession(func(context.Context) (*zk.Client, error) { return <-clients, nil })
		watch := recipes.NewLastingConfigWatch(s, "/value")

		w.Memory.Delay(zktest.Host(leader), zktest.Host(follower), 100*time.Millisecond)
		require.NoError(w.t, first.Put(w.ctx, "/value", []byte("new")))
		for range 2 {
			config, err := watch.Value(w.ctx)
			require.NoError(w.t, err)
			require.Equal(w.t, "new", string(config.Data))
			first.Abandon()
		}
	})
}

// The bubble fails if a goroutine is left.
func TestClosingTheConnectorEndsItsRecipes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := context.Background()
		ensemble, err := zk.Open(ctx, "mem:")
		require.NoError(t, err)
		s := recipes.NewSharedSession(ensemble.Connect)
		require.NoError(t, recipes.NewLastingCache(s, "/map").Start(ctx))
		_, err = recipes.NewLastingService(ctx, s, "/services", "web")
		require.NoError(t, err)
		for _, err = range recipes.NewLastingConfigWatch(s, "/value").Values(ctx) {
			require.NoError(t, ensemble.Close())
		}
		require.ErrorIs(t, err, zk.ErrClosed)
		testwait.Sleep(time.Second)
	})
}

// Workers use Put, Update and WithLock beside a lasting ConfigWatch, while responses are lost, sessions expire, and
// another client deletes the locks and the parents of a value.
func TestServiceUnderFaults(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-5", "1-2") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble(t, func(w *world) { runFaultyService(w, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

// faultyService records what the workers were told.
type faultyService struct {
	*world
	updated, unknown atomic.Int64 // calls of Update, by outcome
	locked           atomic.Int64 // successful calls of WithLock
}

func runFaultyService(w *world, rng *rand.Rand) {
	service := &faultyService{world: w}
	admin := w.Connect()
	for _, fault := range []zktest.Fault{{LoseResponse: true}, {Drop: true}, {Expire: true}} {
		draws := rand.New(rand.NewPCG(rng.Uint64(), 0))
		fault.Times = zktest.Always
		fault.When = func(r *zktest.Request) bool { return r.Session != admin.SessionID() && draws.IntN(50) == 0 }
		w.Inject(zktest.AnyOp, fault)
	}

	watcher := w.shared()
	followed := background(func() (recipes.Config, error) { return service.follow(watcher) })
	var workers sync.WaitGroup
	for range 3 {
		s := w.shared()
		workers.Go(func() {
			for range 30 {
				service.write(s)
				service.lock(s)
			}
		})
	}
	for range 30 {
		testwait.Sleep(time.Duration(rng.IntN(10)) * 10 * time.Millisecond)
		_ = admin.DeleteAll(w.ctx, "/doomed") // the workers may refill it meanwhile
	}
	workers.Wait()
	w.Heal()

	testwait.Sleep(30 * time.Second)
	require.Empty(w.t, w.children("/doomed/locks/17"))
	require.Positive(w.t, service.locked.Load())
	marks, _, err := admin.Get(w.ctx, "/marks")
	require.NoError(w.t, err)
	require.GreaterOrEqual(w.t, int64(len(marks)), service.updated.Load())
	require.LessOrEqual(w.t, int64(len(marks)), service.updated.Load()+service.unknown.Load())
	require.NoError(w.t, admin.Put(w.ctx, "/doomed/a/value", []byte("last")))
	followed.get(w.t)
}

// follow returns when it has seen the last value.
func (f *faultyService) follow(s *recipes.SharedSession) (last recipes.Config, _ error) {
	for config, err := range recipes.NewLastingConfigWatch(s, "/doomed/a/value").Values(f.ctx) {
		if err != nil || string(config.Data) == "last" {
			return config, err
		}
		if config.Exists {
			assert.NotEmpty(f.t, config.Data)
			assert.Greater(f.t, config.Mzxid, last.Mzxid)
			last = config
		}
	}
	return last, errors.New("the values have ended")
}

func (f *faultyService) write(s *recipes.SharedSession) {
	c := f.clientOf(s)
	if err := c.Put(f.ctx, "/doomed/a/value", []byte("x")); err != nil && !errors.Is(err, zk.ErrSessionExpired) {
		assert.ErrorIs(f.t, err, zk.ErrConnectionLoss)
	}
	err := c.Update(f.ctx, "/marks", func(old []byte) ([]byte, error) { return append(old, 'x'), nil })
	switch {
	case err == nil:
		f.updated.Add(1)
	case errors.Is(err, zk.ErrConnectionLoss):
		f.unknown.Add(1)
	default:
		assert.ErrorIs(f.t, err, zk.ErrSessionExpired)
	}
}

func (f *faultyService) lock(s *recipes.SharedSession) {
	calls := 0
	var interruption error
	err := s.WithLock(f.ctx, "/doomed/locks/17", func(held context.Context, _ *zk.Client, g *recipes.Grant) error {
		calls++
		testwait.Sleep(10 * time.Millisecond)
		interruption = errors.Join(g.Confirm(held), held.Err())
		return nil
	})
	assert.Equal(f.t, 1, calls, "%v", err)
	if err == nil {
		assert.NoError(f.t, interruption)
		f.locked.Add(1)
	} else if !errors.Is(err, recipes.ErrLost) {
		assert.ErrorIs(f.t, err, recipes.ErrInDoubt)
	}
}
