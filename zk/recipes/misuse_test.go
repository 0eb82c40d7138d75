package recipes_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

func TestCacheStartMayBeRetried(t *testing.T) {
	for name, newCache := range map[string]func(*world) *recipes.Cache{
		"lasting": func(w *world) *recipes.Cache { return recipes.NewLastingCache(w.shared(), "/c") },
		"plain": func(w *world) *recipes.Cache {
			return recipes.NewCache(w.ConnectConfig(zk.ClientConfig{Network: w.Memory.Host(serviceHost)}), "/c")
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				cache := newCache(w)
				w.cutServiceOff()
				for range 2 {
					brief, cancel := context.WithTimeout(w.ctx, time.Second)
					require.ErrorIs(t, cache.Start(brief), context.DeadlineExceeded)
					cancel()
					require.True(t, closed(cache.Done()))
				}

				w.Heal()
				require.NoError(t, cache.Start(w.ctx))
				require.ErrorIs(t, cache.Start(w.ctx), recipes.ErrTaken)
				w.Put("/c", "new")
				require.False(t, closed(cache.Done()))
				require.NoError(t, cache.Err())
				n, _ := cache.Node("/c")
				require.Equal(t, "new", string(n.Data))

				cache.Close()
				require.ErrorIs(t, cache.Start(w.ctx), recipes.ErrReleased)
			})
		})
	}
}

func TestCacheClosedBeforeItIsReady(t *testing.T) {
	bubble(t, func(w *world) {
		unstarted := recipes.NewCache(w.Connect(), "/c")
		unstarted.Close()
		unstarted.Close()
		require.ErrorIs(t, unstarted.Start(w.ctx), recipes.ErrReleased)
		require.ErrorIs(t, unstarted.Sync(w.ctx), recipes.ErrReleased)

		w.cutServiceOff()
		cache := recipes.NewLastingCache(w.shared(), "/c")
		starting := background(func() (any, error) { return nil, cache.Start(w.ctx) })
		require.ErrorIs(t, cache.Start(w.ctx), recipes.ErrTaken)
		cache.Close()
		require.ErrorIs(t, starting.failure(), recipes.ErrReleased)
	})
}

// The second Start comes when the grant has ended, and before the recipe's goroutine has noticed.
func TestPersistentEphemeralStartsOnce(t *testing.T) {
	bubble(t, func(w *world) {
		p := recipes.NewPersistentEphemeral(w.Connect(), "/p", nil)
		require.NoError(t, p.Start(w.ctx))
		ended, cancel := context.WithCancel(w.ctx)
		cancel()
		_ = p.Grant().Release(ended) // returns without waiting
		require.Error(t, p.Start(w.ctx))
		<-p.Done()
		require.NoError(t, p.Stop(w.ctx))
	})
}

func TestRecipesRefuseAMissingSession(t *testing.T) {
	bubble(t, func(w *world) {
		var unopened *zk.Connector
		noClient := func(context.Context) (*zk.Client, error) { return nil, nil }
		for want, s := range map[string]*recipes.SharedSession{
			"SharedSession":                 nil,
			"not made by NewSharedSession":  {},
			"connect function is nil":       recipes.NewSharedSession(nil),
			"neither a client nor an error": recipes.NewSharedSession(noClient),
			"connect has panicked":          recipes.NewSharedSession(unopened.Connect),
		} {
			_, err := s.Client(w.ctx)
			require.ErrorContains(t, err, want)
			require.ErrorContains(t, recipes.NewRateLimiter(s, "/limit", time.Second).Wait(w.ctx), want)
			_, err = recipes.NewLastingService(w.ctx, s, "/services", "web")
			require.ErrorContains(t, err, want)
		}

		require.ErrorIs(t, recipes.NewCache(nil, "/c").Start(w.ctx), zk.ErrBadArguments)
		require.ErrorIs(t, recipes.RunSessions(w.ctx, noClient, nil), zk.ErrBadArguments)
		require.ErrorIs(t, recipes.NewLeaderSelector(noClient, "/leader").Run(w.ctx, nil), zk.ErrBadArguments)
	})
}
