package recipes_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// With ContainerParents a lock leaves nothing behind, and works again afterwards. Without it the parents stay.
func TestContainerParents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{ContainerCheckInterval: 100 * time.Millisecond}})
		w := &world{Ensemble: e, t: t, ctx: t.Context()}
		c := w.Connect()
		w.Put("/orders", "")
		mutex, rw := recipes.NewMutex(c, "/orders/1/a/lock"), recipes.NewRWMutex(c, "/orders/2/lock")
		election, semaphore := recipes.NewElection(c, "/orders/3/leader"), recipes.NewSemaphore(c, "/orders/4/permits", 2)
		mutex.ContainerParents, rw.ContainerParents, election.ContainerParents, semaphore.ContainerParents = true, true, true, true
		for range 2 {
			for _, acquire := range []func(context.Context) (*recipes.Grant, error){
				mutex.Lock, rw.RLock, election.Campaign, semaphore.Acquire,
				recipes.NewSemaphore(c, "/orders/4/permits", 2).Acquire, // it finds the number of permits
				recipes.NewMutex(c, "/orders/default/lock").Lock,
			} {
				g, err := acquire(w.ctx)
				require.NoError(t, err)
				require.NoError(t, g.Release(w.ctx))
			}
			time.Sleep(time.Second)
			require.Equal(t, []string{"default"}, w.children("/orders"))
		}
	})
}

func TestOverlongPathGetsNoParents(t *testing.T) {
	bubble(t, func(w *world) {
		c := w.Connect()
		path := strings.Repeat("/b", 5000)
		_, lockErr := recipes.NewMutex(c, path).Lock(w.ctx)
		_, joinErr := recipes.NewMembership(c, path).Join(w.ctx, "name", nil)
		for call, err := range map[string]error{
			"Lock":       lockErr,
			"Join":       joinErr,
			"Put":        c.Put(w.ctx, path, nil),
			"Update":     c.Update(w.ctx, path, func([]byte) ([]byte, error) { return nil, nil }),
			"EnsurePath": c.EnsurePath(w.ctx, path),
			"Queue.Put":  recipes.NewQueue(c, path).Put(w.ctx, nil),
		} {
			require.ErrorIs(w.t, err, zk.ErrBadArguments, call)
		}
		require.Equal(w.t, []string{"zookeeper"}, w.children("/"))
	})
}
