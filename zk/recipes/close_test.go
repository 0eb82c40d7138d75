package recipes_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// distantHolder returns a client that is 20 ms from the servers, and the context of a lock that it holds.
func (w *world) distantHolder(path string) (*zk.Client, context.Context) {
	holder := w.Connect()
	for _, id := range w.IDs() {
		w.Memory.Delay(w.ClientHost(holder), zktest.Host(id), 20*time.Millisecond)
	}
	grant, err := recipes.NewMutex(holder, path).Lock(w.ctx)
	require.NoError(w.t, err)
	work, cancel := grant.Context(w.ctx)
	w.t.Cleanup(cancel)
	return holder, work
}

func TestCloseEndsALocksContextBeforeTheNextHolderBegins(t *testing.T) {
	bubble(t, func(w *world) {
		holder, work := w.distantHolder("/shard")
		endedAtHandover := background(func() (ended bool, err error) {
			_, err = recipes.NewMutex(w.Connect(), "/shard").Lock(w.ctx)
			return work.Err() != nil, err
		})
		require.NoError(w.t, holder.Close())
		require.True(w.t, endedAtHandover.get(w.t))
	})
}

func TestCloseFinishesTheRequestsThatWereMadeUnderALock(t *testing.T) {
	bubble(t, func(w *world) {
		const writes = 500
		holder, work := w.distantHolder("/shard")
		require.NoError(w.t, holder.EnsurePath(w.ctx, "/results"))
		lastCall, cancel := context.WithCancel(work) // no other request shares this context
		defer cancel()
		awaited := background(func() (string, error) { return holder.Create(lastCall, "/awaited", nil, zk.Persistent) })
		var succeeded atomic.Int32
		for i := range writes {
			holder.Go(work, zk.CreateOp(fmt.Sprint("/results/", i), make([]byte, 1000), zk.Persistent), func(result zk.OpResult) {
				if result.Err == nil {
					succeeded.Add(1)
				}
			})
		}

		require.NoError(w.t, holder.Close())
		require.Equal(w.t, "/awaited", awaited.get(w.t))
		require.EqualValues(w.t, writes, succeeded.Load())
		require.Len(w.t, w.children("/results"), writes)
	})
}
