//go:build integration

package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/digest"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Two servers that differ stop also while clients write so much that what they differ
// about is long past whenever they ask each other again.
func TestTwoThatDifferStopUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startDigests(t, 3, nil)
		wrong := f.leader()
		require.NoError(t, f.servers[wrong%3+1].Close())
		delete(f.servers, wrong%3+1)
		cl := f.connect(wrong)
		_, err := cl.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		set := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := cl.Set(ctx, "/a", nil, zk.AnyVersion)
			return err
		}
		f.plantWrongTree(wrong, func() { require.NoError(t, set()) })
		began := time.Now()
		for set() == nil {
			for range digest.Kept / 100 {
				cl.Go(t.Context(), zk.SetOp("/a", nil, zk.AnyVersion), func(zk.OpResult) {})
			}
			time.Sleep(time.Millisecond)
			require.Less(t, time.Since(began), 10*time.Second, "what no quorum vouches for is served on")
		}
		f.stops(wrong, "no quorum holds one")
		_ = cl.Close()
	})
}

// Two of three differ, and one of them goes before they have given up. The other one
// leads nobody but a server that needs its tree, which it must not give: it stops, and
// started again it has the right one.
func TestDisputedTreeThatIsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startDigests(t, 3, func(c *servercfg.Config) { c.SnapCount, c.FrameBytesMax, c.PeerQueueBytesMax = 20, 8192, 8*8192 })
		wrong := f.leader()
		behind, other := wrong%3+1, (wrong+1)%3+1
		cl := f.connect(wrong)
		_, err := cl.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		set := func() {
			_, err := cl.Set(t.Context(), "/a", make([]byte, 4000), zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, f.servers[behind].Close())
		for range 100 { // more than the log keeps
			set()
		}
		f.plantWrongTree(wrong, set)
		set()
		set()
		synctest.Wait()
		require.NoError(t, f.servers[other].Close())
		f.start(behind, false, specs(1, 2, 3)...)
		f.stops(wrong, "no quorum holds one")
		f.start(wrong, false, specs(1, 2, 3)...)
		f.ready(wrong, behind)
		_, err = cl.Exists(t.Context(), "/wrong")
		require.ErrorIs(t, err, zk.ErrNoNode)
		require.NoError(t, cl.Close())
	})
}
