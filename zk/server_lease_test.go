package zk_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// A server that is cut off disconnects a client that knows no leases, before the leader ends its session (R26).
func TestCutOffServerDisconnectsOtherClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Server: zk.Config{SyncLimit: 1000, MaxSessionTimeout: time.Second}})
		follower := e.Leader()%3 + 1
		w := newSession(t, e, follower)
		cut := time.Now()
		e.Isolate(follower)
		var err error
		for err == nil {
			require.Less(t, time.Since(cut), time.Second)
			if _, err = w.Write(request(jute.XidPing, jute.OpPing, nil)); err == nil {
				_, err = w.tryFrame()
				time.Sleep(100 * time.Millisecond)
			}
		}
	})
}

// slowLink is a Network whose connections read about a megabyte a second.
type slowLink struct{ zk.Network }

type slowLinkConn struct{ net.Conn }

func (n slowLink) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	nc, err := n.Network.DialContext(ctx, network, address)
	return slowLinkConn{nc}, err
}

func (c slowLinkConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), 16<<10)])
	time.Sleep(time.Duration(n) * time.Microsecond)
	return n, err
}

// Leases wait behind a response that takes long. The client becomes unsure of its session, but gets the response.
func TestResponseOutlastsTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		e.Put("/big", string(make([]byte, 800_000)))
		c := e.ConnectConfig(zk.ClientConfig{Network: slowLink{e.Memory}, SessionTimeout: time.Second})
		online := c.WhileConnected()
		data, _, err := c.Get(t.Context(), "/big")
		require.NoError(t, err)
		require.Len(t, data, 800_000)
		require.Error(t, online.Err())
		require.NoError(t, c.Sync(t.Context(), "/"), "the session has survived")
	})
}

// An idle client keeps its lease, down to the shortest session that the servers grant.
func TestShortSessionsKeepTheirLeases(t *testing.T) {
	longTicks := zk.Config{TickTime: 2 * time.Second, MinSessionTimeout: 100 * time.Millisecond}
	for _, cfg := range []zk.EnsembleConfig{{Servers: 1}, {Servers: 3}, {Servers: 1, Server: longTicks}, {Servers: 3, Server: longTicks}} {
		for _, millis := range []time.Duration{100, 130, 150, 250} {
			synctest.Test(t, func(t *testing.T) {
				e := zktest.Start(t, cfg)
				for _, addr := range e.Addrs() {
					c := e.ConnectConfig(zk.ClientConfig{Servers: []string{addr}, SessionTimeout: millis * time.Millisecond})
					online := c.WhileConnected()
					time.Sleep(3 * time.Second)
					require.NoError(t, online.Err(), "a session of %v on %s of %d servers", c.SessionTimeout(), addr, cfg.Servers)
					require.NoError(t, c.Close())
				}
			})
		}
	}
}

// A client that logs in after it has connected has leases too: a response that comes late does not keep it sure.
func TestLeasesAfterLateLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 3 * time.Second
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{RequireAuth: []string{"digest"}}})
		c := e.ConnectConfig(zk.ClientConfig{SessionTimeout: timeout})
		require.NoError(t, c.AddAuth(t.Context(), zk.DigestAuth("u", "p")))
		online, client, server := c.WhileConnected(), e.ClientHost(c), zktest.Host(1)

		e.Memory.PartitionOneWay(server, client)
		c.Go(t.Context(), zk.GetOp("/"), func(zk.OpResult) {})
		time.Sleep(timeout / 10)
		e.Memory.Delay(client, server, time.Minute)
		time.Sleep(timeout / 2)
		e.Memory.Join(client, server)
		time.Sleep(timeout / 4)
		require.Error(t, online.Err())
	})
}

// Asking for leases again and again does not keep a connection that never logs in.
func TestOneRequestForLeasesBeforeLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{RequireAuth: []string{"digest"}}})
		w := newSession(t, e, 1)
		for _, want := range []jute.Code{jute.CodeOK, jute.CodeSessionClosedSASL} {
			w.raw(request(1, jute.OpCheckWatches, &jute.PathTypeRequest{Path: jute.LeasePath, Type: int32(zk.AnyWatches)}))
			h, _ := w.reply()
			require.Equal(t, want, h.Err)
		}
		w.ended()
	})
}
