package peer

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

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server with nothing to say looks for a peer that has gone. An empty node of mq
// counts on that to learn that it belongs to a cluster.
func TestIdleLinkDialsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		peer, err := network.Listen(t.Context(), "tcp", "peer:2888")
		require.NoError(t, err)
		defer time.AfterFunc(time.Minute, func() { _ = peer.Close() }).Stop()
		l := &Link{
			network: network, info: new(atomic.Pointer[Info]), log: slog.New(slog.DiscardHandler),
			hello: func(_ context.Context, c net.Conn, _ string, _ byte) (net.Conn, *helloInfos, error) {
				return c, nil, nil
			},
			claimedAddress: func() string { return "" }, onDown: func(zab.ServerID) {},
		}
		l.mu.cond.L, l.mu.addresses = &l.mu.Mutex, []string{"peer:2888"}
		go l.run(t.Context())
		for range 3 {
			c, err := peer.Accept()
			require.NoError(t, err)
			synctest.Wait()
			require.NoError(t, c.Close())
		}
	})
}

// A peer of an earlier release sends no heartbeats. Its link stays however long the peer is silent, unless the network
// has been away.
func TestLinkToAPeerWithoutHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New()
		network.BackOff()
		peer, err := network.Host("peer").Listen(t.Context(), "tcp", "peer:2888")
		require.NoError(t, err)
		defer peer.Close()
		var received, downs atomic.Int64
		go func() {
			for c, err := peer.Accept(); err == nil; c, err = peer.Accept() {
				context.AfterFunc(t.Context(), func() { _ = c.Close() })
				go func() {
					for _, err := io.CopyN(io.Discard, c, 1); err == nil; _, err = io.CopyN(io.Discard, c, 1) {
						received.Add(1)
					}
				}()
			}
		}()
		l := &Link{
			network: network.Host("own"), info: new(atomic.Pointer[Info]), log: slog.New(slog.DiscardHandler), queueMax: 1 << 20,
			hello: func(_ context.Context, c net.Conn, _ string, _ byte) (net.Conn, *helloInfos, error) {
				return c, nil, nil
			},
			claimedAddress: func() string { return "" }, onDown: func(zab.ServerID) { downs.Add(1) },
		}
		l.mu.cond.L, l.mu.addresses = &l.mu.Mutex, []string{"peer:2888"}
		go l.run(t.Context())
		sendFor := func(seconds int) {
			for range 5 * seconds {
				l.send(queueOffline, nil, func(dst []byte) []byte { return append(dst, 0) })
				l.flush(true)
				testwait.Sleep(200 * time.Millisecond)
			}
		}
		sendFor(30)
		require.Zero(t, downs.Load())
		network.Partition("own", "peer")
		sendFor(56)
		before := received.Load()
		network.Heal()
		sendFor(3)
		require.Greater(t, received.Load(), before)
	})
}
