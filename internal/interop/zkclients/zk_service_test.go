package zkclients

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// sharedSession returns a SharedSession that uses the clients one after another.
func sharedSession(clients ...*zk.Client) *recipes.SharedSession {
	return recipes.NewSharedSession(func(context.Context) (*zk.Client, error) {
		if len(clients) == 0 {
			return nil, zk.ErrClosed
		}
		c := clients[0]
		clients = clients[1:]
		return c, nil
	})
}

// recipeService uses Put, Update, WithLock and a lasting ConfigWatch, under contention and through an expiry.
func recipeService(t *testing.T, tg *harness.ZKTarget) {
	ctx := harness.Context(t)
	session := sharedSession(tg.Connect(t), tg.Connect(t))
	other := tg.Connect(t)
	var holders atomic.Int32
	var workers errgroup.Group
	addMark := func(old []byte) ([]byte, error) { return append(old, 'x'), nil }
	for range 4 {
		workers.Go(func() error { return other.Update(ctx, "/a/b/marks", addMark) })
		workers.Go(func() error {
			return session.WithLock(ctx, "/locks/orders/17", func(held context.Context, c *zk.Client, g *recipes.Grant) error {
				assert.EqualValues(t, 1, holders.Add(1))
				defer holders.Add(-1)
				assert.Positive(t, g.Token())
				return c.Update(held, "/a/b/marks", addMark)
			})
		})
	}
	require.NoError(t, workers.Wait())

	var seen []string
	for config, err := range recipes.NewLastingConfigWatch(session, "/a/b/marks").Values(ctx) {
		require.NoError(t, err)
		seen = append(seen, string(config.Data))
		if len(seen) == 2 {
			break
		}
		err = session.WithLock(ctx, "/locks/orders/18", func(_ context.Context, c *zk.Client, _ *recipes.Grant) error {
			expire(t, tg, c)
			return nil
		})
		require.ErrorIs(t, err, recipes.ErrLost)
		require.NoError(t, other.DeleteAll(ctx, "/a"))
		require.NoError(t, other.Put(ctx, "/a/b/marks", []byte("new")))
	}
	require.Equal(t, []string{"xxxxxxxx", "new"}, seen)
}
