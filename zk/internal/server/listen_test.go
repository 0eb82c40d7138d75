//go:build integration

package server_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// All ports of all servers become others while they run. Clients keep their
// connections; new ones, and peers, find the servers where the configuration has them.
func TestServersFollowTheirPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.startAll(3)
		c := f.connect(1)
		connected := c.WhileConnected()
		list := specs(1, 2, 3)
		for i := range list {
			list[i].Peer, list[i].Client = fmt.Sprintf("zk-%d:12888", i+1), fmt.Sprintf("zk-%d:12181", i+1)
		}
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Members: public(list), Version: -1})
		require.NoError(t, err)
		_, err = c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		synctest.Wait()
		require.NoError(t, connected.Err())
		for _, s := range f.servers {
			require.Contains(t, s.Addrs()[0].String(), ":12181")
			require.Len(t, s.PeerAddresses(), 1)
		}
		_, err = f.memory.DialContext(t.Context(), "tcp", "zk-1:2181")
		require.Error(t, err, "nobody listens there any more")

		leader := f.leader()
		for id := range int64(3) { // connections with the leader are made anew
			f.memory.Reset(fmt.Sprintf("zk-%d", leader), fmt.Sprintf("zk-%d", id+1))
		}
		other, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{list[0].Client, list[1].Client, list[2].Client}, Network: f.memory})
		require.NoError(t, err)
		_, err = other.Create(t.Context(), "/b", nil, zk.Persistent)
		require.NoError(t, err)
		require.NoError(t, other.Close())
		require.NoError(t, c.Close())

		for id := range f.servers { // a file that was not brought up to date names the old ports
			require.NoError(t, f.servers[id].Close())
		}
		for id := range f.servers {
			f.start(id, false, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
	})
}

// The port that a configuration names is taken. The server stays where it is, and is
// there when the port is free.
func TestPortIsTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.startAll(3)
		c := f.connect(1)
		taken, err := f.memory.Listen(t.Context(), "tcp", "zk-2:12181")
		require.NoError(t, err)
		list := specs(2)
		list[0].Client = "zk-2:12181"
		_, _, err = c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(list), Version: -1})
		require.NoError(t, err)
		synctest.Wait()
		there := f.connect(2) // where it was
		require.NoError(t, there.Close())
		require.NoError(t, taken.Close())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		there, err = zk.Connect(ctx, zk.ClientConfig{Servers: []string{"zk-2:12181"}, Network: f.memory})
		require.NoError(t, err)
		require.NoError(t, there.Close())
		require.NoError(t, c.Close())
	})
}

// withPorts gives servers other ports.
func withPorts(peer, client int, list ...membership.ServerSpec) []membership.ServerSpec {
	for i := range list {
		s := &list[i]
		s.Peer, s.Client = fmt.Sprintf("zk-%d:%d", s.ID, peer), fmt.Sprintf("zk-%d:%d", s.ID, client)
	}
	return list
}

// slow is a network on which it takes until go to listen at a port.
type slow struct {
	zk.Network
	port string
	from chan struct{} // closed when one may
}

func (n slow) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	if strings.HasSuffix(address, n.port) {
		select {
		case <-n.from:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return n.Network.Listen(ctx, network, address)
}

// Servers look up the hosts of their new addresses, and the answer does not come. They
// serve all the same, and can be closed.
func TestServersServeWhileTheyMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := make(chan struct{})
		f := newFlock(t, func(c *servercfg.Config) { c.Peers = slow{c.Peers, ":12888", answer} })
		f.startAll(3)
		c := f.connect(1)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Members: public(withPorts(12888, 2181, specs(1, 2, 3)...)), Version: -1})
		require.NoError(t, err)
		_, err = c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		require.NoError(t, f.servers[3].Close())
		close(answer)
		synctest.Wait()
		for id := int64(1); id <= 2; id++ {
			require.Equal(t, []string{fmt.Sprintf("zk-%d:12888", id)}, f.servers[id].PeerAddresses())
		}
		require.NoError(t, c.Close())
	})
}

// One of a server's two network interfaces is taken away. It is heard at the other one.
func TestFirstOfSeveralAddressesGoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		list := specs(1, 2, 3)
		list[2].Peer, list[2].More = "old-3:2888", []membership.PeerAddress{{Peer: "zk-3:2888", Election: "zk-3:3888"}}
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, list...)
		}
		f.ready(1, 2, 3)
		c := f.connect(1, 2)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(specs(3)), Version: -1})
		require.NoError(t, err)
		synctest.Wait()
		conn, err := f.memory.DialContext(t.Context(), "tcp", "zk-3:2888")
		require.NoError(t, err)
		require.NoError(t, conn.Close())
		require.NoError(t, c.Close())
	})
}

// A server gets another port while it is down. It starts where its file has it, and is
// found there, or it would never hear of the new one.
func TestPortChangesWhileServerIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.startAll(3)
		require.NoError(t, f.servers[3].Close())
		c := f.connect(1, 2)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(withPorts(12888, 12181, specs(3)...)), Version: -1})
		require.NoError(t, err)
		f.start(3, false, specs(1, 2, 3)...)
		f.ready(3)
		require.NoError(t, c.Close())
	})
}

// The servers' lines say nothing of clients, as in files with a clientPort. A
// reconfiguration that does moves them from there.
func TestClientPortIsNotInTheLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		list := specs(1, 2, 3)
		for i := range list {
			list[i].Client = ""
		}
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, list...)
		}
		f.ready(1, 2, 3)
		c := f.connect(1)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(withPorts(2888, 12181, specs(3)...)), Version: -1})
		require.NoError(t, err)
		synctest.Wait()
		require.Contains(t, f.servers[3].Addrs()[0].String(), ":12181")
		require.Contains(t, f.servers[2].Addrs()[0].String(), ":2181")
		require.NoError(t, c.Close())
	})
}
