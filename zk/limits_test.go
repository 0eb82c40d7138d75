package zk_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// The line about a client that has met a limit names what raises it.
func TestLimitsAreNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Logger: log.Logger(), Server: zk.Config{
			AllowInsecure: true, SessionsMax: 2, ConnectionsMax: 3, WatchBytesMax: 1000,
		}})
		first, second := newSession(t, e, 1), newSession(t, e, 1)
		third := dialWire(t, e, 1)
		third.raw(frame((&jute.ConnectRequest{Timeout: 4000, Password: make([]byte, 16)}).Append(nil)))
		third.ended()
		synctest.Wait()
		require.Contains(t, log.String(), "as many sessions as SessionsMax allows: 2")

		first.raw([]byte{0x00, 0x10, 0x00, 0x00})
		first.ended()
		synctest.Wait()
		require.Contains(t, log.String(), "1048576, and FrameBytesMax (jute.maxbuffer) is 1048575")

		second.raw(request(1, jute.OpSetWatches, &jute.SetWatchesRequest{Exist: []string{"/" + string(bytes.Repeat([]byte("w"), 2000))}}))
		second.ended()
		synctest.Wait()
		require.Contains(t, log.String(), "WatchBytesMax")

		for range 3 {
			dialWire(t, e, 1)
		}
		dialWire(t, e, 1).ended()
		synctest.Wait()
		require.Contains(t, log.String(), "ConnectionsMax (maxCnxns) allows: 3")
	})
}

// Apache's servers are given some settings as options of the JVM, which no zoo.cfg takes
// along: who restores or imports znodes that need them is told.
func TestSeedNamesMissingOptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		options := zk.Config{AllowInsecure: true, ExtendedTypes: true, FrameBytesMax: 4 << 20}
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: options})
		c := e.ConnectConfig(zk.ClientConfig{RequestBytesMax: options.FrameBytesMax})
		_, err := c.Create(t.Context(), "/timed", nil, zk.PersistentTTL(time.Hour))
		require.NoError(t, err)
		_, err = c.Create(t.Context(), "/large", make([]byte, 3<<20), zk.Persistent)
		require.NoError(t, err)
		var snapshot bytes.Buffer
		_, err = e.Server(1).WriteSnapshot(t.Context(), &snapshot)
		require.NoError(t, err)

		restore := func(cfg zk.Config) string {
			var log testlog.Buffer
			cfg.Servers = []zk.ServerSpec{{ID: 1, Peer: "127.0.0.1:2888"}}
			cfg.ID, cfg.FS, cfg.DataDir, cfg.Logger = 1, vfs.NewMem(), "data", log.Logger()
			_, err := zk.Restore(cfg, bytes.NewReader(snapshot.Bytes()))
			require.NoError(t, err)
			return log.String()
		}
		log := restore(zk.Config{AllowInsecure: true})
		require.Contains(t, log, "set ExtendedTypes (extendedTypesEnabled=true)\" znode=/timed")
		require.Contains(t, log, "set FrameBytesMax (jute.maxbuffer=4194304)\" znode=/large")
		require.Empty(t, restore(options))
	})
}

// A call beyond a limit fails with an error that names it, and the client keeps its connection and its watches.
func TestCallsBeyondLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Logger: log.Logger(), Server: zk.Config{AllowInsecure: true, WatchBytesMax: 200}})
		ctx, c, events := t.Context(), e.ConnectTo(1), make(chan zk.Event, 2)
		connected, tell := c.WhileConnected(), func(ev zk.Event) { events <- ev }
		for range 2 { // a path counts once
			_, err := c.Exists(ctx, "/a", zk.Watch(tell))
			require.ErrorIs(t, err, zk.ErrNoNode)
		}
		_, exists := c.Exists(ctx, "/", zk.Watch(tell))
		_, _, get := c.Get(ctx, "/", zk.Watch(tell))
		_, _, children := c.Children(ctx, "/", zk.Watch(tell))
		for _, err := range []error{exists, get, children, c.AddWatch(ctx, "/", zk.WatchRecursive, tell)} {
			require.ErrorIs(t, err, zk.ErrQuotaExceeded)
			require.ErrorContains(t, err, "WatchBytesMax")
		}
		require.Equal(t, 1, strings.Count(log.String(), "more than WatchBytesMax allows"))
		_, err := c.Create(ctx, "/a", nil, zk.Persistent)
		require.NoError(t, err)
		require.Equal(t, []string{"/a", "/a"}, []string{(<-events).Path, (<-events).Path})

		_, err = c.Create(ctx, "/"+strings.Repeat("p", 4095), nil, zk.Persistent)
		require.NoError(t, err)
		_, err = c.Create(ctx, "/"+strings.Repeat("p", 4096), nil, zk.Persistent)
		require.ErrorContains(t, err, "4096 bytes at most")
		_, err = c.Create(ctx, "/long-acl", nil, zk.Persistent, slices.Repeat([]zk.ACL{zk.WorldACL(zk.PermAll)}, 2000)...)
		require.ErrorIs(t, err, zk.ErrInvalidACL)
		require.ErrorContains(t, err, "1024 entries at most")
		require.NoError(t, connected.Err())
	})
}
