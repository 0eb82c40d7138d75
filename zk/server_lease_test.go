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
