package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// shared returns a SharedSession of serviceHost, for the rest of the test.
func (w *world) shared() *recipes.SharedSession {
	s := recipes.NewSharedSession(w.connectService)
	w.t.Cleanup(func() { _ = s.Close() })
	return s
}

func (w *world) clientOf(s *recipes.SharedSession) *zk.Client {
	w.t.Helper()
	c, err := s.Client(w.ctx)
	require.NoError(w.t, err)
	return c
}

func TestSharedSessionReplacesAnEndedClient(t *testing.T) {
	bubble(t, func(w *world) {
		s := w.shared()
		first := w.clientOf(s)
		require.Same(t, first, w.clientOf(s))
		_, err := first.Create(w.ctx, "/mine", nil, zk.Ephemeral)
		require.NoError(t, err)

		w.cutServiceOff()
		time.Sleep(5 * time.Second)
		during := background(func() (*zk.Client, error) { return s.Client(w.ctx) })
		require.True(t, during.pending(), "the old client does not know yet that it has expired")
		w.Heal()
		second := during.get(t)
		_, err = second.Exists(w.ctx, "/mine")
		require.ErrorIs(t, err, zk.ErrNoNode)

		require.NoError(t, second.Close())
		third := w.clientOf(s)
		require.NoError(t, third.Err())
		require.NoError(t, s.Close())
		require.ErrorIs(t, third.Err(), zk.ErrClosed)
		_, err = s.Client(w.ctx)
		require.ErrorIs(t, err, zk.ErrClosed)
	})
}

// A watch's callback makes a call while the connection is broken. Until the call returns, no other callback runs.
func TestCallsFromACallbackOutlastAnOutage(t *testing.T) {
	calls := map[string]func(context.Context, *recipes.SharedSession, *recipes.Cache) error{
		"Client": func(ctx context.Context, s *recipes.SharedSession, _ *recipes.Cache) error {
			_, err := s.Client(ctx)
			return err
		},
		"Wait": func(ctx context.Context, s *recipes.SharedSession, _ *recipes.Cache) error {
			return recipes.NewRateLimiter(s, "/limit", time.Second).Wait(ctx)
		},
		"Start": func(ctx context.Context, s *recipes.SharedSession, _ *recipes.Cache) error {
			return recipes.NewLastingCache(s, "/other").Start(ctx)
		},
		"Sync": func(ctx context.Context, _ *recipes.SharedSession, cache *recipes.Cache) error {
			if err := cache.Sync(ctx); err != nil {
				return err
			}
			if n, _ := cache.Node("/c"); string(n.Data) != "during" {
				return fmt.Errorf("the cache has %q after Sync", n.Data)
			}
			return nil
		},
	}
	for name, call := range calls {
		for _, outage := range []time.Duration{time.Second, time.Minute} { // the session survives the first
			t.Run(fmt.Sprint(name, "/", outage), func(t *testing.T) {
				bubble(t, func(w *world) {
					s := recipes.NewSharedSession(func(ctx context.Context) (*zk.Client, error) {
						return zk.Connect(ctx, zk.ClientConfig{Servers: w.Addrs(), Network: w.Memory.Host(serviceHost)})
					})
					defer s.Close()
					cache := recipes.NewLastingCache(s, "/c")
					require.NoError(t, cache.Start(w.ctx))
					first := w.clientOf(s)
					broken, returned := make(chan struct{}), make(chan error, 1)
					_, err := first.Exists(w.ctx, "/flag", zk.Watch(func(zk.Event) {
						<-broken
						returned <- call(w.ctx, s, cache)
					}))
					require.ErrorIs(t, err, zk.ErrNoNode)
					w.Put("/flag", "")
					synctest.Wait()

					w.cutServiceOff()
					for _, id := range w.IDs() {
						w.Memory.Reset(serviceHost, zktest.Host(id))
					}
					w.Put("/c", "during")
					time.Sleep(outage)
					require.Equal(t, zk.StateConnecting, first.State())
					close(broken)
					synctest.Wait()
					w.Heal()
					require.NoError(t, <-returned)

					w.Put("/c", "after")
					time.Sleep(10 * time.Second)
					n, _ := cache.Node("/c")
					require.Equal(t, "after", string(n.Data))
				})
			})
		}
	}
}

// The new ensemble gives the old zxids to other writes.
func TestLastingCacheFollowsAnEmptiedEnsemble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, network := t.Context(), zk.NewMemoryNetwork()
		start := func(data string, paths ...string) *zk.Ensemble {
			e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Network: network})
			require.NoError(t, err)
			c, err := e.Connect(ctx)
			require.NoError(t, err)
			defer c.Close()
			for _, path := range paths {
				_, err := c.Create(ctx, path, []byte(data), zk.Persistent)
				require.NoError(t, err)
			}
			return e
		}
		old := start("old", "/c", "/c/gone", "/c/earlier")
		s := recipes.NewSharedSession(func(ctx context.Context) (*zk.Client, error) {
			return zk.Connect(ctx, zk.ClientConfig{Servers: old.Addrs(), Network: network.Host(serviceHost)})
		})
		defer s.Close()
		cache := recipes.NewLastingCache(s, "/c")
		var events []string
		cache.OnEvent = func(e recipes.CacheEvent) { events = append(events, fmt.Sprint(e.Type, " ", e.Node.Path)) }
		require.NoError(t, cache.Start(ctx))
		events = nil

		network.Partition(serviceHost, zktest.Host(1))
		require.NoError(t, old.Close())
		defer start("new", "/c", "/c/earlier").Close()
		network.Heal()
		require.NoError(t, cache.Sync(ctx))
		require.Equal(t, []string{"updated /c", "deleted /c/earlier", "created /c/earlier", "deleted /c/gone"}, events)
	})
}

func TestSharedSessionConnectsOnceForImpatientCallers(t *testing.T) {
	bubble(t, func(w *world) {
		var calls atomic.Int64
		s := recipes.NewSharedSession(func(ctx context.Context) (*zk.Client, error) {
			calls.Add(1)
			time.Sleep(time.Second)
			return w.connectService(ctx)
		})
		defer s.Close()

		var err error
		for range 5 {
			brief, cancel := context.WithTimeout(w.ctx, 300*time.Millisecond)
			_, err = s.Client(brief)
			cancel()
		}
		require.NoError(t, err)
		require.EqualValues(t, 1, calls.Load())
	})
}

func TestSharedSessionRetriesOnlyWhatCanPass(t *testing.T) {
	bubble(t, func(w *world) {
		failures := []error{errors.New("no route"), zk.ErrAuthFailed}
		s := recipes.NewSharedSession(func(ctx context.Context) (*zk.Client, error) {
			if len(failures) == 0 {
				return w.connectService(ctx)
			}
			err := failures[0]
			failures = failures[1:]
			return nil, err
		})
		defer s.Close()
		var log testlog.Buffer
		s.Logger = log.Logger()

		_, err := s.Client(w.ctx)
		require.ErrorIs(t, err, zk.ErrAuthFailed)
		require.Equal(t, 1, log.Count("no route"))
		w.clientOf(s)
	})
}

func TestCloseEndsWhatWaitsForASharedSession(t *testing.T) {
	bubble(t, func(w *world) {
		w.cutServiceOff()
		s := w.shared()
		waiting := []*result[any]{
			background(func() (any, error) { return s.Client(w.ctx) }),
			background(func() (any, error) { return nil, recipes.NewLastingCache(s, "/c").Start(w.ctx) }),
			background(func() (any, error) { return nil, recipes.NewRateLimiter(s, "/r", time.Second).Wait(w.ctx) }),
		}
		require.NoError(t, s.Close())
		for _, r := range waiting {
			require.ErrorIs(t, r.failure(), zk.ErrClosed)
		}
	})
}

// The cache asks for a new client at once, and must not thereby hand on a lock whose holder is still stopping.
func TestConnectorEndsASharedSessionAfterItsHolders(t *testing.T) {
	bubble(t, func(w *world) {
		connector, err := zk.OpenWith(w.ctx, "zk://"+w.Addrs()[0], zk.ClientConfig{Network: w.Memory})
		require.NoError(t, err)
		s := recipes.NewSharedSession(connector.Connect)
		cache := recipes.NewLastingCache(s, "/c")
		require.NoError(t, cache.Start(w.ctx))
		w.lock(w.clientOf(s)).get(t)
		successor := w.lock(w.Connect())

		shutdown := background(func() (any, error) { return nil, connector.Shutdown(w.ctx) })
		<-cache.Done()
		require.ErrorIs(t, cache.Err(), zk.ErrClosed)
		require.ErrorIs(t, cache.Sync(w.ctx), zk.ErrClosed)
		time.Sleep(time.Second)
		require.True(t, successor.pending())
		require.NoError(t, s.Close())
		require.False(t, successor.pending())
		shutdown.get(t)
	})
}

func TestLastingCacheReportsNetDifferences(t *testing.T) {
	bubble(t, func(w *world) {
		for _, name := range []string{"same", "changed", "deleted", "recreated"} {
			w.Put("/c/"+name, "1")
		}
		s := w.shared()
		cache := recipes.NewLastingCache(s, "/c")
		var events []string
		cache.OnEvent = func(e recipes.CacheEvent) { events = append(events, fmt.Sprint(e.Type, " ", e.Node.Path)) }
		require.NoError(t, cache.Start(w.ctx))
		defer cache.Close()
		expired := w.clientOf(s)
		events = nil

		w.cutServiceOff()
		time.Sleep(5 * time.Second)
		w.Put("/c/brief", "1")
		other := w.Connect()
		for _, name := range []string{"deleted", "recreated", "brief"} {
			require.NoError(t, other.Delete(w.ctx, "/c/"+name, zk.AnyVersion))
		}
		for _, name := range []string{"changed", "recreated", "new"} {
			w.Put("/c/"+name, "2")
		}
		require.True(t, cache.Stale())
		require.Equal(t, 5, cache.Len())
		synced := background(func() (any, error) { return nil, cache.Sync(w.ctx) })
		require.True(t, synced.pending())

		w.Heal()
		synced.get(t)
		require.ErrorIs(t, expired.Err(), zk.ErrSessionExpired)
		require.False(t, cache.Stale())
		require.Equal(t, []string{
			"updated /c/changed", "created /c/new", "deleted /c/recreated", "created /c/recreated", "deleted /c/deleted",
		}, events)

		w.Put("/c/later", "3")
		synctest.Wait()
		require.Equal(t, "created /c/later", events[len(events)-1])
	})
}

func TestCacheSyncShowsEarlierWrites(t *testing.T) {
	for _, callbackTime := range []time.Duration{300 * time.Millisecond, time.Second, 5 * time.Second} {
		t.Run(fmt.Sprint(callbackTime), func(t *testing.T) { testCacheSyncBehind(t, callbackTime) })
	}
}

func testCacheSyncBehind(t *testing.T, callbackTime time.Duration) {
	bubble(t, func(w *world) {
		w.Put("/c", "")
		follower := w.Leader()%3 + 1
		w.Memory.Delay(zktest.Host(w.Leader()), zktest.Host(follower), 20*time.Millisecond)
		own, other := w.ConnectTo(follower), w.ConnectTo(w.Leader())
		// A slow callback makes responses overtake the cache's events.
		require.NoError(t, own.AddWatch(w.ctx, "/c", zk.WatchRecursive, func(e zk.Event) {
			if e.Type == zk.EventDataChanged {
				time.Sleep(callbackTime)
			}
		}))
		cache := recipes.NewCache(own, "/c")
		require.NoError(t, cache.Start(w.ctx))
		defer cache.Close()

		for i, writer := range []*zk.Client{own, other, own, other} {
			_, err := writer.Set(w.ctx, "/c", fmt.Append(nil, i), zk.AnyVersion)
			require.NoError(t, err)
			require.NoError(t, cache.Sync(w.ctx))
			n, _ := cache.Node("/c")
			require.Equal(t, fmt.Sprint(i), string(n.Data))
		}
		time.Sleep(4 * callbackTime) // the callbacks return before the bubble ends
	})
}

func TestLastingServiceFollowsInstancesAfterAnExpiry(t *testing.T) {
	bubble(t, func(w *world) {
		registry := recipes.NewRegistry(w.Connect(), "/services")
		old, err := registry.Register(w.ctx, recipes.Instance{Service: "web", ID: "old"})
		require.NoError(t, err)
		view, err := recipes.NewLastingService(w.ctx, w.shared(), "/services", "web")
		require.NoError(t, err)
		defer view.Close()

		w.cutServiceOff()
		require.NoError(t, old.Release(w.ctx))
		_, err = registry.Register(w.ctx, recipes.Instance{Service: "web", ID: "new"})
		require.NoError(t, err)
		w.outage()
		time.Sleep(5 * time.Second)
		require.NoError(t, view.Err())
		require.Len(t, view.Instances(), 1)
		require.Equal(t, "new", view.Instances()[0].ID)
	})
}

// This is a documented limit.
func TestCacheShowsAMultiOneZnodeAtATime(t *testing.T) {
	bubble(t, func(w *world) {
		c := w.Connect()
		cache := recipes.NewCache(c, "/c")
		var sizes []int
		cache.OnEvent = func(recipes.CacheEvent) { sizes = append(sizes, cache.Len()) }
		require.NoError(t, cache.Start(w.ctx))
		defer cache.Close()

		_, err := c.Multi(w.ctx, zk.CreateOp("/c", nil, zk.Persistent), zk.CreateOp("/c/key", nil, zk.Persistent))
		require.NoError(t, err)
		require.NoError(t, cache.Sync(w.ctx))
		require.Equal(t, []int{0, 1, 2}, sizes)
	})
}
