//go:build integration

package server_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// A plain setData on /zookeeper/config (by the super user, or anybody where ACLs are skipped) is no reconfiguration:
// after a restart from a snapshot server 1 is no quorum.
func TestSetDataIsNoReconfig(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.SnapCount = 20 })
		for id := range int64(3) {
			f.start(id+1, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		c := f.connect(1, 2, 3)
		_, err := c.Set(t.Context(), "/zookeeper/config", []byte("server.1=zk-1:2888:3888:participant;zk-1:2181\nversion=100000001"), zk.AnyVersion)
		require.NoError(t, err)
		_, err = c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		for range 50 {
			_, err := c.Set(t.Context(), "/a", nil, zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, c.Close())
		time.Sleep(time.Second)
		require.NoError(t, f.servers[1].Close())
		f.ready(2, 3)
		f.start(1, false, specs(1, 2, 3)...) // 2 and 3 lead and follow each other
		f.ready(1)
		time.Sleep(5 * time.Second)
		one, others := f.connect(1), f.connect(2, 3)
		_, err = one.Create(t.Context(), "/only-at-1", nil, zk.Persistent)
		require.NoError(t, err)
		_, err = others.Create(t.Context(), "/only-at-2-and-3", nil, zk.Persistent)
		require.NoError(t, err)
		require.NoError(t, others.Sync(t.Context(), "/"))
		_, err = others.Exists(t.Context(), "/only-at-1")
		require.NoError(t, err, "two leaders commit")
		require.NoError(t, one.Close())
		require.NoError(t, others.Close())
	})
}

// The same, with a version that no entry has had yet: no server refuses its directory for it.
func TestSetDataOfConfigStopsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.SnapCount = 20 })
		f.start(1, true, specs(1)...)
		f.ready(1)
		c := f.connect(1)
		_, err := c.Set(t.Context(), "/zookeeper/config", []byte("server.1=zk-1:2888:3888:participant;zk-1:2181\nversion=900000001"), zk.AnyVersion)
		require.NoError(t, err)
		for range 50 {
			_, err := c.Set(t.Context(), "/", nil, zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, c.Close())
		time.Sleep(time.Second)
		require.NoError(t, f.servers[1].Close())
		f.start(1, false, specs(1)...)
		f.ready(1)
	})
}

// Server 3 was away, comes back, is sent a snapshot by a leader that needs it for its quorum, and is killed when that
// is saved and the log not yet emptied. It comes back, follows the new epoch, and leads when server 1 goes. Server 2
// has all of the old epoch, and must keep it.
func TestKilledWhileInstalling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var armed, saved atomic.Bool
		errKilled := errors.New("killed")
		f := newFlock(t, func(c *servercfg.Config) {
			if c.ID != 2 {
				c.SnapCount = 5
			}
			c.FrameBytesMax, c.PeerQueueBytesMax = 128<<10, 1<<20
			if c.ID == 3 && armed.Load() {
				c.FS = vfs.Inject(c.FS, func(op vfs.Op) error {
					if op.Kind == vfs.OpRename && strings.Contains(op.Name, "snapshot.") {
						saved.Store(true)
					} else if saved.Load() && strings.Contains(op.Name, "log") && op.Changes() {
						return errKilled
					}
					return nil
				})
			}
		})
		ctx := t.Context()
		for id := range int64(3) {
			f.start(id+1, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		c := f.connect(1, 2)
		_, err := c.Create(ctx, "/a", nil, zk.Persistent)
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.NoError(t, f.servers[3].Close())
		f.ready(1, 2)
		_, err = c.Create(ctx, "/lost", nil, zk.Persistent)
		require.NoError(t, err)
		for range 20 {
			_, err = c.Set(ctx, "/a", make([]byte, 100_000), zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, c.Close())
		time.Sleep(time.Second)
		require.NoError(t, f.servers[2].Close())
		require.NoError(t, f.servers[1].Close())

		armed.Store(true)
		f.start(1, false, specs(1, 2, 3)...)
		f.start(3, false, specs(1, 2, 3)...)
		for !errors.Is(f.servers[3].Health(), errKilled) {
			time.Sleep(100 * time.Millisecond)
		}
		_ = f.servers[3].Close() // its disk takes nothing
		require.True(t, saved.Load())
		armed.Store(false)
		f.start(3, false, specs(1, 2, 3)...)
		f.ready(1, 3)
		c = f.connect(3)
		_, err = c.Exists(ctx, "/lost")
		require.NoError(t, err)
		_, err = c.Create(ctx, "/b", nil, zk.Persistent)
		require.NoError(t, err)
		for range 20 {
			_, err = c.Set(ctx, "/b", nil, zk.AnyVersion)
			require.NoError(t, err)
		}
		require.NoError(t, c.Close())
		time.Sleep(time.Second)
		require.NoError(t, f.servers[1].Close())
		require.NoError(t, f.servers[3].Close())

		f.start(3, false, specs(1, 2, 3)...)
		f.start(2, false, specs(1, 2, 3)...)
		f.ready(2, 3)
		n, _ := f.servers[2].Tree().Lookup("/lost")
		require.True(t, n.Exists(), "server 2 has lost what it acknowledged")
		time.Sleep(time.Minute)
		require.NoError(t, f.servers[2].Err())
		require.NoError(t, f.servers[3].Err())
	})
}
