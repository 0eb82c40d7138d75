//go:build integration

package server_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/ensemble"
)

// A lone server in memory does not keep every version of a znode that is rewritten, and still restarts with the last.
func TestLoneServerKeepsAShortHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const writes, size = 200, 100 << 10
		ctx := t.Context()
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer e.Close()
		c, err := e.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		_, err = c.Create(ctx, "/list", nil, zk.Persistent)
		require.NoError(t, err)
		before := e.Disk(1).Used()
		for range writes {
			_, err = c.Set(ctx, "/list", make([]byte, size), zk.AnyVersion)
			require.NoError(t, err)
			time.Sleep(ensemble.TickTime) // a snapshot begins at a tick
		}
		synctest.Wait()
		require.Less(t, e.Disk(1).Used()-before, int64(writes*size/2))
		require.NoError(t, e.Kill(1))
		require.NoError(t, e.Restart(ctx, 1))
		_, stat, err := c.Get(ctx, "/list")
		require.NoError(t, err)
		require.EqualValues(t, writes, stat.Version)
	})
}
