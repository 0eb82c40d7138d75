//go:build integration

package zkmirror_test

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/backup/zkmirror"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// withMirror runs a test on an ensemble with the brokers' chroot /a/kafka, and an application's client.
func withMirror(t *testing.T, test func(t *testing.T, app *zk.Client, m *zkmirror.Mirror)) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		app := e.Connect()
		require.NoError(t, app.EnsurePath(t.Context(), "/a/kafka/brokers"))
		test(t, app, zkmirror.New(e.Connect(), zkmirror.Config{Chroot: "/a/kafka", BytesMax: 1 << 20}))
	})
}

func write(t *testing.T, c *zk.Client, ops ...zk.Op) {
	_, err := c.Multi(t.Context(), ops...)
	assert.NoError(t, err)
}

func create(path, data string, acl ...zk.ACL) zk.Op {
	return zk.CreateOp(path, []byte(data), zk.Persistent, acl...)
}

func contents(t *testing.T, m *zkmirror.Mirror) map[string]string {
	all := map[string]string{}
	require.NoError(t, m.Each(func(z *backupfile.Znode) error {
		all[z.Path] = string(z.Data)
		return nil
	}))
	delete(all, "/zookeeper")
	delete(all, "/zookeeper/quota")
	return all
}

func TestCopyIsOfTheFreeze(t *testing.T) {
	withMirror(t, func(t *testing.T, app *zk.Client, m *zkmirror.Mirror) {
		write(t, app, create("/set", "old"), create("/gone", ""), create("/gone/too", ""))
		require.NoError(t, m.Walk(t.Context()))
		write(t, app, zk.SetOp("/set", []byte("new"), 0), zk.DeleteOp("/gone/too", 0), zk.DeleteOp("/gone", 0), create("/made", ""))
		want := map[string]string{"/": "", "/a": "", "/a/kafka": "", "/a/kafka/brokers": "", "/set": "new", "/made": ""}
		var many []zk.Op // more than one request reads
		for i := range 1100 {
			many, want[fmt.Sprint("/made/", i)] = append(many, create(fmt.Sprint("/made/", i), "x")), "x"
		}
		write(t, app, many...)
		_, warning, err := m.Freeze(t.Context())
		require.NoError(t, err)
		require.Empty(t, warning)
		write(t, app, zk.SetOp("/set", []byte("late"), 1), create("/late", ""))
		require.Equal(t, want, contents(t, m))
	})
}

func TestMultisAreWhole(t *testing.T) {
	withMirror(t, func(t *testing.T, app *zk.Client, m *zkmirror.Mirror) {
		const pairs = 20
		for i := range pairs {
			write(t, app, create(fmt.Sprint("/left-", i), "0"), create(fmt.Sprint("/right-", i), "0"))
		}
		stop := make(chan struct{})
		var writers sync.WaitGroup
		for w := range 4 {
			writers.Go(func() {
				for n := w; ; n += 4 {
					select {
					case <-stop:
						return
					default:
					}
					data := []byte(strconv.Itoa(n))
					write(t, app, zk.SetOp(fmt.Sprint("/left-", n%pairs), data, zk.AnyVersion), zk.SetOp(fmt.Sprint("/right-", n%pairs), data, zk.AnyVersion))
				}
			})
		}
		errWalk := m.Walk(t.Context())
		_, warning, err := m.Freeze(t.Context())
		close(stop)
		writers.Wait()
		require.NoError(t, errWalk)
		require.NoError(t, err)
		require.Empty(t, warning)
		all := contents(t, m)
		for i := range pairs {
			require.Equal(t, all[fmt.Sprint("/left-", i)], all[fmt.Sprint("/right-", i)])
		}
	})
}

// busyNetwork calls before ahead of each write of its connections.
type busyNetwork struct {
	zk.Network
	before func()
}

func (n busyNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	return busyConn{c, n.before}, err
}

type busyConn struct {
	net.Conn
	before func()
}

func (c busyConn) Write(b []byte) (int, error) {
	c.before()
	return c.Conn.Write(b)
}

// The application creates a znode ahead of each request of the mirror, so no moment is ever reached.
func TestCeaselessWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		app, cfg := e.Connect(), e.ClientConfig()
		require.NoError(t, app.EnsurePath(t.Context(), "/kafka/brokers"))
		var busy atomic.Bool
		var made atomic.Int32
		cfg.Network = busyNetwork{cfg.Network, func() {
			if busy.Load() {
				time.Sleep(10 * time.Millisecond)
				write(t, app, create(fmt.Sprint("/job-", made.Add(1)), "x"))
			}
		}}
		c, err := zk.Connect(t.Context(), cfg)
		require.NoError(t, err)
		defer c.Close()
		m := zkmirror.New(c, zkmirror.Config{Chroot: "/kafka", BytesMax: 1 << 20})
		require.NoError(t, m.Walk(t.Context()))
		write(t, app, create("/before", "b"), zk.SetOp("/kafka/brokers", []byte("b"), 0))

		busy.Store(true)
		lease, cancel := context.WithTimeout(t.Context(), 750*time.Millisecond)
		defer cancel()
		_, warning, err := m.Freeze(lease)
		busy.Store(false)
		require.NoError(t, err)
		require.Contains(t, warning, "changed too fast")
		require.Subset(t, contents(t, m), map[string]string{"/before": "b", "/kafka/brokers": "b", "/job-1": "x"})
	})
}

func TestClosedZnodes(t *testing.T) {
	anns := zk.DigestACL(zk.PermAll, "ann", "a")
	withMirror(t, func(t *testing.T, app *zk.Client, m *zkmirror.Mirror) {
		require.NoError(t, app.AddAuth(t.Context(), zk.DigestAuth("ann", "a")))
		write(t, app, create("/secret", "s", anns), create("/secret/below", ""), create("/masked", "m", anns, zk.WorldACL(zk.PermRead)))
		_, err := app.SetACL(t.Context(), "/a", 0, anns)
		require.NoError(t, err)
		require.NoError(t, m.Walk(t.Context()))
		write(t, app, create("/secret/new", ""))
		_, warning, err := m.Freeze(t.Context())
		require.NoError(t, err)
		require.Regexp(t, `: "/a" "/masked" "/secret"$`, warning)
		require.Equal(t, map[string]string{"/": "", "/a": "", "/a/kafka": "", "/a/kafka/brokers": ""}, contents(t, m))
	})
	withMirror(t, func(t *testing.T, app *zk.Client, m *zkmirror.Mirror) {
		write(t, app, create("/a/kafka/secret", "s", anns))
		err := m.Walk(t.Context())
		require.ErrorIs(t, err, zk.ErrNoAuth)
		require.ErrorContains(t, err, "/a/kafka/secret")
	})
}

func TestCopyIsBounded(t *testing.T) {
	withMirror(t, func(t *testing.T, app *zk.Client, m *zkmirror.Mirror) {
		for _, path := range []string{"/x", "/y"} {
			write(t, app, zk.CreateOp(path, make([]byte, 600_000), zk.Persistent))
		}
		require.ErrorIs(t, m.Walk(t.Context()), zkmirror.ErrTooLarge)
	})
}
