package zktest_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestEffects(t *testing.T) {
	for name, tc := range map[string]struct {
		fault    zktest.Fault
		err      error
		children int
	}{
		"err":     {zktest.Fault{Err: zk.ErrNoAuth}, zk.ErrNoAuth, 0},
		"drop":    {zktest.Fault{Drop: true}, zk.ErrConnectionLoss, 0},
		"lose":    {zktest.Fault{LoseResponse: true}, zk.ErrConnectionLoss, 1},
		"expire":  {zktest.Fault{Expire: true}, zk.ErrConnectionLoss, 0},
		"skip":    {zktest.Fault{Skip: 1, Drop: true, Optional: true}, nil, 1},
		"path":    {zktest.Fault{Path: "/a/b", Drop: true, Optional: true}, nil, 1},
		"session": {zktest.Fault{Session: 1, Drop: true, Optional: true}, nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := zktest.Start(t)
				client := e.Connect()
				e.Inject(zktest.Create, tc.fault)
				e.Put("/a", "") // is not hit
				_, err := client.Create(t.Context(), "/a/bc", nil, zk.Persistent)
				require.ErrorIs(t, err, tc.err)
				time.Sleep(5 * time.Second)
				e.WaitChildren("/a", tc.children)
				require.Equal(t, tc.fault.Expire, client.Err() != nil)
			})
		})
	}
}

func TestOperationOfAMulti(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		e.Put("/b", "old")
		fault := e.Inject(zktest.Set, zktest.Fault{Path: "/b", Err: zk.ErrBadVersion})
		results, err := e.Connect().Multi(t.Context(), zk.CreateOp("/a", nil, zk.Persistent), zk.SetOp("/b", []byte("new"), -1), zk.DeleteOp("/b", -1))
		require.ErrorIs(t, err, zk.ErrBadVersion)
		require.ErrorIs(t, results[1].Err, zk.ErrBadVersion)
		require.ErrorIs(t, results[2].Err, zk.ErrRuntimeInconsistency)
		require.Equal(t, "new", string(fault.Requests()[0].Ops[1].Data))
		e.WaitGone("/a")
		e.WaitData("/b", "old")
	})
}

// Replies keep their order around a held request, and the handshake can be hit.
func TestHoldAndHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		refused := e.Inject(zktest.Connect, zktest.Fault{Times: 2, Drop: true})
		client := e.Connect()
		require.Equal(t, 2, refused.Hits())
		held := e.Inject(zktest.AnyOp, zktest.Fault{Path: "/b", Hold: true})
		done := make(chan string, 3)
		for _, path := range []string{"/a", "/b", "/c"} {
			client.Go(t.Context(), zk.CreateOp(path, nil, zk.Persistent), func(r zk.OpResult) { done <- r.Path })
		}
		require.Equal(t, "/a", <-done)
		held.Wait(1)
		e.WaitGone("/c")
		held.Remove()
		require.Equal(t, []string{"/b", "/c"}, []string{<-done, <-done})
	})
}

// A session outlives idle mode, and expires on time once its client is gone.
func TestSessionsInIdleMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		client, watcher := e.ConnectConfig(zk.ClientConfig{SessionTimeout: 2 * time.Second}), e.Connect()
		_, err := client.Create(t.Context(), "/e", nil, zk.Ephemeral)
		require.NoError(t, err)
		gone := make(chan zk.Event, 1)
		require.NoError(t, watcher.Sync(t.Context(), "/e")) // its server may lag
		_, err = watcher.Exists(t.Context(), "/e", zk.Watch(func(ev zk.Event) { gone <- ev }))
		require.NoError(t, err)
		connected := client.WhileConnected()
		time.Sleep(24 * time.Hour)
		require.NoError(t, connected.Err())
		began := time.Now()
		client.Abandon()
		require.Equal(t, zk.EventDeleted, (<-gone).Type)
		require.Less(t, time.Since(began), 3*time.Second)
	})
}

// cable is a test's own network, which loses everything that its client sends once it is cut.
type cable struct {
	zk.Network
	cut atomic.Bool
}

func (c *cable) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := c.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return cableConn{conn, c}, nil
}

type cableConn struct {
	net.Conn
	*cable
}

func (c cableConn) Write(p []byte) (int, error) {
	if c.cut.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// The ensemble does not know of this fault, and still ends the session after its timeout.
func TestSilentClientAfterIdleTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		own := &cable{Network: e.Memory}
		client := e.ConnectConfig(zk.ClientConfig{Network: own, SessionTimeout: 6 * time.Second})
		_, err := client.Create(t.Context(), "/e", nil, zk.Ephemeral)
		require.NoError(t, err)
		gone := make(chan zk.Event, 1)
		_, err = e.Connect().Exists(t.Context(), "/e", zk.Watch(func(ev zk.Event) { gone <- ev }))
		require.NoError(t, err)
		time.Sleep(5 * time.Minute)
		own.cut.Store(true)
		time.Sleep(6500 * time.Millisecond)
		require.Len(t, gone, 1)
		client.Abandon()
	})
}

func TestFaultEndsIdleMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		e.Connect()
		time.Sleep(5 * time.Hour)
		e.Inject(zktest.Ping, zktest.Fault{Times: 2, Delay: time.Millisecond}).Wait(2)
	})
}

func TestKilledServerLogsNoError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &testlog.Buffer{}
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Logger: slog.New(slog.NewTextHandler(log, nil))})
		client := e.Connect()
		e.SlowDisk(1, 100*time.Millisecond)
		client.Go(t.Context(), zk.CreateOp("/a", nil, zk.Persistent), func(zk.OpResult) {})
		time.Sleep(50 * time.Millisecond)
		e.Kill(1)
		require.NotContains(t, log.Take(), "level=ERROR")
	})
}

func TestFailuresSayWhatWasThere(t *testing.T) {
	for want, fail := range map[string]func(e *zktest.Ensemble){
		`waited 30s for /a/b to hold "new": it holds "old"`: func(e *zktest.Ensemble) { e.WaitData("/a/b", "new") },
		`waited 30s for 2 children of /a: it has 1: ["b"]`:  func(e *zktest.Ensemble) { e.WaitChildren("/a", 2) },
		`waited 30s for /a to go: it has 1 children`:        func(e *zktest.Ensemble) { e.WaitGone("/a") },
	} {
		synctest.Test(t, func(t *testing.T) {
			v := &victim{TB: t}
			e := zktest.Start(v, zk.EnsembleConfig{Servers: 1})
			e.Put("/a/b", "old")
			go fail(e)
			synctest.Sleep(31 * time.Second)
			require.Contains(t, v.said, want)
		})
	}
}

// A four-letter word's client closes its half of the connection before it reads.
func TestRealPorts(t *testing.T) {
	e := zktest.Start(t, zktest.RealPorts(), zk.EnsembleConfig{Servers: 1})
	addrs := e.Addrs()
	require.Len(t, addrs, 1)
	e.Kill(1)
	e.Restart(1)
	require.Equal(t, addrs, e.Addrs())
	conn, err := net.Dial("tcp", addrs[0])
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write([]byte("srvr"))
	require.NoError(t, err)
	require.NoError(t, conn.(*net.TCPConn).CloseWrite())
	text, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Contains(t, string(text), "Mode: ")
}
