package recipes_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestWithLockReportsAndReleases(t *testing.T) {
	for name, tc := range map[string]struct {
		during func(*world, *zk.Client, *recipes.Grant)
		want   error
	}{
		"undisturbed": {func(*world, *zk.Client, *recipes.Grant) {}, nil},
		"expired":     {func(w *world, c *zk.Client, _ *recipes.Grant) { w.Expire(c) }, recipes.ErrLost},
		"deleted": {func(w *world, c *zk.Client, g *recipes.Grant) {
			require.NoError(w.t, c.Delete(w.ctx, g.Path(), zk.AnyVersion))
		}, recipes.ErrLost},
		"cut off": {func(w *world, c *zk.Client, _ *recipes.Grant) { w.CutOff(c) }, recipes.ErrInDoubt},
		"reconnected": {func(w *world, c *zk.Client, _ *recipes.Grant) {
			w.Reset(c)
			testwait.Sleep(time.Second)
		}, recipes.ErrInDoubt},
		"release without a response": {func(w *world, c *zk.Client, _ *recipes.Grant) {
			w.Inject(zktest.Delete, zktest.Fault{LoseResponse: true})
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				s := recipes.NewSharedSession(w.ConnectContext)
				defer s.Close()
				calls := 0
				err := s.WithLock(w.ctx, "/locks/17", func(_ context.Context, c *zk.Client, g *recipes.Grant) error {
					calls++
					tc.during(w, c, g)
					return nil
				})
				require.ErrorIs(w.t, err, tc.want)
				require.NoError(w.t, w.ctx.Err())
				require.Equal(w.t, 1, calls)
				w.Heal()
				testwait.Sleep(5 * time.Second)
				require.Empty(w.t, w.children("/locks/17"))
			})
		})
	}
}

func TestWithLockReleasesAfterAFailure(t *testing.T) {
	bubble(t, func(w *world) {
		s := w.shared()
		require.Panics(w.t, func() {
			_ = s.WithLock(w.ctx, "/l", func(context.Context, *zk.Client, *recipes.Grant) error { panic("planted") })
		})
		ctx, cancel := context.WithCancel(w.ctx)
		defer cancel()
		require.NoError(w.t, s.WithLock(ctx, "/l", func(context.Context, *zk.Client, *recipes.Grant) error {
			cancel()
			return nil
		}))
		fail := func(context.Context, *zk.Client, *recipes.Grant) error { return zk.ErrConnectionLoss }
		require.Equal(w.t, zk.ErrConnectionLoss, s.WithLock(w.ctx, "/l", fail))
		require.Empty(w.t, w.children("/l"))

		require.ErrorIs(w.t, s.WithLock(w.ctx, "/l", nil), zk.ErrBadArguments)
		require.ErrorIs(w.t, s.WithLock(w.ctx, "/locks/", fail), zk.ErrBadArguments)
		require.ErrorIs(w.t, new(recipes.SharedSession).WithLock(w.ctx, "/l", fail), zk.ErrBadArguments)
	})
}

func TestLockByKeyTakesThreeWrites(t *testing.T) {
	bubble(t, func(w *world) {
		c := w.Connect()
		require.NoError(w.t, c.EnsurePath(w.ctx, "/locks"))
		nested := recipes.NewMutex(c, "/orders/17/lock")
		nested.ContainerParents = true
		for _, lock := range []func(context.Context) (*recipes.Grant, error){
			nested.Lock, recipes.NewMutex(c, "/locks/17").TryLock,
			recipes.NewRWMutex(c, "/files/17/lock").RLock, recipes.NewElection(c, "/shards/17").Campaign,
		} {
			before := c.LastZxid()
			g, err := lock(w.ctx)
			require.NoError(w.t, err)
			require.NoError(w.t, g.Release(w.ctx))
			require.EqualValues(w.t, 3, c.LastZxid()-before, g.Path())
		}
	})
}

func TestWithLockReportsARefusedRelease(t *testing.T) {
	bubble(t, func(w *world) {
		require.NoError(w.t, w.Connect().EnsurePath(w.ctx, "/l", zk.WorldACL(zk.PermAll&^zk.PermDelete)))
		err := w.shared().WithLock(w.ctx, "/l", func(context.Context, *zk.Client, *recipes.Grant) error { return nil })
		require.ErrorIs(w.t, err, zk.ErrNoAuth)
		require.Len(w.t, w.children("/l"), 1)
	})
}
