package recipes_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// serverWatches counts the watches on all servers, once the removals have arrived.
func (w *world) serverWatches() (n int) {
	testwait.Sleep(time.Second)
	for _, id := range w.IDs() {
		n += w.Server(id).Stats().Watches
	}
	return n
}

func lastErrorOf[T any](values iter.Seq2[T, error]) (last error) {
	for _, err := range values {
		last = err
	}
	return last
}

func errorOf[T any](_ T, err error) error { return err }

func TestEndedWaitLeavesNoWatch(t *testing.T) {
	const path = "/p"
	lock := func(ctx context.Context, c *zk.Client) error { return errorOf(recipes.NewMutex(c, path).Lock(ctx)) }
	acquire := func(ctx context.Context, c *zk.Client) error {
		return errorOf(recipes.NewSemaphore(c, path, 1).Acquire(ctx))
	}
	campaign := func(ctx context.Context, c *zk.Client) error {
		return errorOf(recipes.NewElection(c, path).Campaign(ctx))
	}
	observe := func(ctx context.Context, c *zk.Client) error {
		return lastErrorOf(recipes.NewElection(c, path).Observe(ctx))
	}
	join := func(ctx context.Context, c *zk.Client) error {
		return errorOf(recipes.NewMembership(c, path).Join(ctx, "a", nil))
	}
	members := func(ctx context.Context, c *zk.Client) error {
		return lastErrorOf(recipes.NewMembership(c, path).Watch(ctx))
	}
	values := func(ctx context.Context, c *zk.Client) error {
		return lastErrorOf(recipes.NewConfigWatch(c, path).Values(ctx))
	}
	raise := func(ctx context.Context, c *zk.Client) error { return recipes.NewBarrier(c, path).Raise(ctx) }

	// Another client calls before, if there is one, so that wait has to wait.
	for name, c := range map[string]struct {
		before, wait func(context.Context, *zk.Client) error
	}{
		"Values of no znode":   {nil, values},
		"Values":               {raise, values},
		"Observe of no leader": {nil, observe},
		"Observe":              {campaign, observe},
		"Watch of no member":   {nil, members},
		"Watch":                {join, members},
		"Join":                 {join, join},
		"Lock":                 {lock, lock},
		"Acquire":              {acquire, acquire},
		"Campaign":             {campaign, campaign},
		"Wait":                 {raise, func(ctx context.Context, c *zk.Client) error { return recipes.NewBarrier(c, path).Wait(ctx) }},
		"Enter": {nil, func(ctx context.Context, c *zk.Client) error {
			return errorOf(recipes.NewDoubleBarrier(c, path, 2).Enter(ctx))
		}},
		"Take": {nil, func(ctx context.Context, c *zk.Client) error { return errorOf(recipes.NewQueue(c, path).Take(ctx)) }},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				if c.before != nil {
					require.NoError(t, c.before(w.ctx, w.Connect()))
				}
				client := w.Connect()
				others := w.serverWatches()

				ctx, cancel := context.WithCancel(w.ctx)
				defer cancel()
				waiting := background(func() (any, error) { return nil, c.wait(ctx, client) })
				require.Greater(t, w.serverWatches(), others)
				cancel()
				require.ErrorIs(t, waiting.failure(), context.Canceled)
				require.Equal(t, others, w.serverWatches())
			})
		})
	}
}

func TestLeftLoopSparesOtherWatchesOnItsPath(t *testing.T) {
	bubble(t, func(w *world) {
		session := recipes.NewSharedSession(w.ConnectContext)
		defer session.Close()
		client, err := session.Client(w.ctx)
		require.NoError(t, err)
		events := make(chan zk.EventType, 1)
		_, err = client.Exists(w.ctx, "/p", zk.Watch(func(e zk.Event) { events <- e.Type }))
		require.ErrorIs(t, err, zk.ErrNoNode)

		for _, path := range []string{"/p", "/other"} {
			for _, err := range recipes.NewLastingConfigWatch(session, path).Values(w.ctx) {
				require.NoError(t, err)
				break
			}
		}
		require.Equal(t, 1, w.serverWatches())
		require.NoError(t, client.Put(w.ctx, "/p", nil))
		require.Equal(t, zk.EventCreated, <-events)
	})
}

func TestUnusedSemaphoreLeavesOnlyItsParent(t *testing.T) {
	bubble(t, func(w *world) {
		client := w.Connect()
		require.NoError(t, client.Put(w.ctx, "/limits/noted", []byte("two at a time")))
		for _, path := range []string{"/limits/noted", "/limits/a", "/new/b"} {
			s := recipes.NewSemaphore(client, path, 2)
			for _, acquire := range []func(context.Context) (*recipes.Grant, error){s.TryAcquire, s.Acquire} {
				permit, err := acquire(w.ctx)
				require.NoError(t, err)
				require.NoError(t, permit.Release(w.ctx))
			}
		}
		testwait.Sleep(5 * time.Minute)
		require.Equal(t, []string{"noted"}, w.children("/limits"))
		require.Empty(t, w.children("/new"))
		require.Contains(t, w.children("/"), "new")
	})
}
