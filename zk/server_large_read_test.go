package zk_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// Large reads between two writes wait for their client. They see the first write and not the second.
func TestLargeReadsBehindAWrite(t *testing.T) {
	const size, reads = 200_000, 40
	for name, before := range map[string]int{"large before": size, "large by the write": 0} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{OutputBytesMax: 2 << 20}})
				e.Put("/big", string(make([]byte, before)))
				c, ctx := e.Connect(), t.Context()
				online := c.WhileConnected()
				e.SlowDisk(1, 10*time.Millisecond)
				first := zk.CreateOp("/small", nil, zk.Persistent)
				if before == 0 {
					first = zk.SetOp("/big", make([]byte, size), zk.AnyVersion)
				}
				c.Go(ctx, first, func(zk.OpResult) {})
				sizes := make(chan int, reads)
				for range reads {
					c.Go(ctx, zk.GetOp("/big"), func(r zk.OpResult) { sizes <- len(r.Data) })
				}
				_, err := c.Set(ctx, "/big", nil, zk.AnyVersion)
				require.NoError(t, err)
				for range reads {
					require.Equal(t, size, <-sizes)
				}
				require.NoError(t, online.Err())
			})
		})
	}
}

// Another client enlarges a znode while reads of it wait behind a write. The reader keeps its connection.
func TestZnodeGrowsUnderQueuedReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, reads = 200_000, 40
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{OutputBytesMax: 2 << 20}})
		e.Put("/big", "")
		c, other, ctx := e.Connect(), e.Connect(), t.Context()
		online := c.WhileConnected()
		e.SlowDisk(1, 10*time.Millisecond)
		other.Go(ctx, zk.SetOp("/big", make([]byte, size), zk.AnyVersion), func(zk.OpResult) {})
		synctest.Wait()

		c.Go(ctx, zk.CreateOp("/small", nil, zk.Persistent), func(zk.OpResult) {})
		results := make(chan zk.OpResult, reads)
		for range reads {
			c.Go(ctx, zk.GetOp("/big"), func(r zk.OpResult) { results <- r })
		}
		_, err := c.Set(ctx, "/big", nil, zk.AnyVersion)
		require.NoError(t, err)

		require.Len(t, (<-results).Data, size)
		for range reads - 1 {
			if r := <-results; len(r.Data) != size {
				require.ErrorIs(t, r.Err, zk.ErrTooLarge)
				require.ErrorContains(t, r.Err, "OutputBytesMax")
			}
		}
		require.NoError(t, online.Err())
	})
}

// A result above a server's limit is an error that names the limit. It arms no watch, and the connection stays.
func TestResponseTooLarge(t *testing.T) {
	for limit, cfg := range map[string]zk.Config{
		"OutputBytesMax is 262144":      {OutputBytesMax: 256 << 10},
		"OutputBytesTotalMax is 262144": {OutputBytesTotalMax: 256 << 10, FrameBytesMax: 8 << 10},
	} {
		synctest.Test(t, func(t *testing.T) {
			e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: cfg})
			c, ctx := e.Connect(), t.Context()
			online := c.WhileConnected()
			e.Put("/wide", "")
			for i := range 100 {
				_, err := c.Create(ctx, fmt.Sprint("/wide/", strings.Repeat("n", 4000), i), nil, zk.Ephemeral)
				require.NoError(t, err)
			}
			_, _, listed := c.Children(ctx, "/wide", zk.Watch(func(zk.Event) {}))
			_, multi := c.MultiRead(ctx, zk.ChildrenOp("/wide"))
			_, ephemerals := c.Ephemerals(ctx, "/")
			for _, err := range []error{listed, multi, ephemerals, c.DeleteAll(ctx, "/wide")} {
				require.ErrorIs(t, err, zk.ErrTooLarge)
				require.ErrorContains(t, err, limit)
			}
			require.ErrorIs(t, c.CheckWatches(ctx, "/wide", zk.AnyWatches), zk.ErrNoWatcher)
			require.NoError(t, online.Err())
		})
	}
}
