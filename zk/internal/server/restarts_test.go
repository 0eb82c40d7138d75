//go:build integration

package server_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// live runs server 1 for 15 s, less than any of its intervals, with a client.
func (f *flock) live(first bool, use func(c *zk.Client)) {
	f.start(1, first, specs(1)...)
	f.ready(1)
	c := f.connect(1)
	time.Sleep(15 * time.Second)
	use(c)
	require.NoError(f.t, c.Close())
	time.Sleep(time.Second)
	require.NoError(f.t, f.servers[1].Close())
}

// A server that never lives for a ContainerCheckInterval removes containers and TTL znodes all the same.
func TestReapingAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(cfg *servercfg.Config) { cfg.ExtendedTypes, cfg.ContainerNeverUsedMax = true, 50*time.Second })
		f.live(true, func(c *zk.Client) {
			_, err := c.Multi(t.Context(), zk.CreateOp("/a", nil, zk.Persistent), zk.CreateOp("/a/ttl", nil, zk.PersistentTTL(35*time.Second)),
				zk.CreateOp("/a/unused", nil, zk.Container), zk.CreateOp("/a/used", nil, zk.Container),
				zk.CreateOp("/a/used/x", nil, zk.Persistent), zk.DeleteOp("/a/used/x", zk.AnyVersion))
			require.NoError(t, err)
		})
		for _, want := range []string{"ttl unused", "ttl unused", "unused", ""} {
			f.live(false, func(c *zk.Client) {
				names, _, err := c.Children(t.Context(), "/a")
				require.NoError(t, err)
				require.ElementsMatch(t, strings.Fields(want), names)
			})
		}
	})
}

// A server that never lives for SnapCount writes or a PurgeInterval takes and purges snapshots all the same.
func TestSnapshotsAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(cfg *servercfg.Config) { cfg.SnapCount, cfg.SnapRetainCount, cfg.PurgeInterval = 30, 3, time.Hour })
		seen := map[string]bool{}
		for run := range 20 {
			f.live(run == 0, func(c *zk.Client) {
				for range 10 {
					_, err := c.Set(t.Context(), "/", nil, zk.AnyVersion)
					require.NoError(t, err)
				}
			})
			names, err := f.disks[1].ReadDir("data")
			require.NoError(t, err)
			kept := 0
			for _, name := range names {
				if strings.HasPrefix(name, "snapshot") {
					seen[name] = true
					kept++
				}
			}
			require.LessOrEqual(t, kept, 4, "three, and one since the purge")
		}
		require.Greater(t, len(seen), 5)
	})
}
