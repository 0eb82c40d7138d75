package recipes_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// pathUser is a call that takes a grant on the path /p.
type pathUser struct {
	recipe string
	shared bool // other shared callers may hold a grant too
	tries  bool // it does not wait
	take   tryFunc
}

func pathUsers(c *zk.Client) map[string]pathUser {
	mutex, rw := recipes.NewMutex(c, "/p"), recipes.NewRWMutex(c, "/p")
	semaphore := recipes.NewSemaphore(c, "/p", 1)
	return map[string]pathUser{
		"Mutex.Lock":       {recipe: "a lock", take: mutex.Lock},
		"Mutex.TryLock":    {recipe: "a lock", take: mutex.TryLock, tries: true},
		"RWMutex.Lock":     {recipe: "a lock", take: rw.Lock},
		"RWMutex.TryLock":  {recipe: "a lock", take: rw.TryLock, tries: true},
		"RWMutex.RLock":    {recipe: "a lock", take: rw.RLock, shared: true},
		"RWMutex.TryRLock": {recipe: "a lock", take: rw.TryRLock, shared: true, tries: true},
		"Campaign":         {recipe: "an election", take: recipes.NewElection(c, "/p").Campaign},
		"Acquire":          {recipe: "a semaphore", take: semaphore.Acquire},
		"TryAcquire":       {recipe: "a semaphore", take: semaphore.TryAcquire, tries: true},
	}
}

func TestRecipesOnOnePathExcludeOrRefuseEachOther(t *testing.T) {
	bubble(t, func(w *world) {
		others := pathUsers(w.Connect())
		for firstName, first := range pathUsers(w.Connect()) {
			for secondName, second := range others {
				pair := firstName + ", then " + secondName
				held, err := first.take(w.ctx)
				require.NoError(t, err, pair)

				next := background(func() (*recipes.Grant, error) { return second.take(w.ctx) })
				switch {
				case first.recipe != second.recipe:
					<-next.done
					require.ErrorIs(t, next.err, zk.ErrBadArguments, pair)
					require.ErrorContains(t, next.err, first.recipe+" uses this path", pair)
				case first.shared && second.shared:
					next.get(t)
				case second.tries:
					<-next.done
					require.ErrorIs(t, next.err, recipes.ErrTaken, pair)
				default:
					require.True(t, next.pending(), pair)
				}

				require.NoError(t, held.Release(w.ctx), pair)
				<-next.done
				if next.err == nil {
					require.NoError(t, next.v.Release(w.ctx), pair)
				}
			}
		}
	})
}

func TestLocksMayLieBelowALock(t *testing.T) {
	bubble(t, func(w *world) {
		c := w.Connect()
		for _, path := range []string{"/app/locks/a", "/app/leases", "/app"} {
			_, err := recipes.NewMutex(c, path).TryLock(w.ctx)
			require.NoError(t, err, path)
		}
	})
}

func TestDataAtALocksPathStays(t *testing.T) {
	bubble(t, func(w *world) {
		c := w.Connect()
		store := func(lock, path string) {
			require.NoError(t, w.shared().WithLock(w.ctx, lock, func(ctx context.Context, c *zk.Client, _ *recipes.Grant) error {
				return c.Put(ctx, path, []byte("100"))
			}))
		}
		store("/accounts/17", "/accounts/17")
		store("/accounts/lock", "/other")
		testwait.Within(t, 10*time.Minute, "the unused lock is deleted", func() bool {
			return !slices.Contains(w.children("/accounts"), "lock")
		})

		data, _, err := c.Get(w.ctx, "/accounts/17")
		require.NoError(t, err)
		require.Equal(t, "100", string(data))
	})
}
