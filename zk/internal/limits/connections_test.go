package limits

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

type connFrom struct {
	net.Conn
	addr string
}

func (c *connFrom) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.ParseIP(c.addr), Port: 1}
}

// An address has so many connections and no more, whoever else there is; this
// machine's own count only in all (S8).
func TestConnectionsOfAnAddress(t *testing.T) {
	d := NewConnections(10, 2)
	a, b := &connFrom{addr: "10.0.0.1"}, &connFrom{addr: "10.0.0.1"}
	require.NoError(t, d.Enter(a, false))
	require.NoError(t, d.Enter(b, false))
	require.ErrorContains(t, d.Enter(&connFrom{addr: "10.0.0.1"}, false), "from 10.0.0.1 as ClientCnxnsMax (maxClientCnxns) allows from one address: 2")
	require.Error(t, d.Enter(&connFrom{addr: "::ffff:10.0.0.1"}, false), "the same, written otherwise")
	require.NoError(t, d.Enter(&connFrom{addr: "10.0.0.2"}, false))
	d.Leave(a)
	require.NoError(t, d.Enter(a, false), "one has left")
	require.Error(t, d.Enter(&connFrom{addr: "10.0.0.1"}, false))
	for d.Count() < 10 {
		require.NoError(t, d.Enter(&connFrom{addr: "127.0.0.1"}, false))
	}
	require.ErrorContains(t, d.Enter(&connFrom{addr: "127.0.0.1"}, false), "ConnectionsMax (maxCnxns) allows: 10")
	require.Error(t, d.Enter(&connFrom{addr: "10.0.0.3"}, false))
}

func TestOneAddressCannotTakeAllReservedPlaces(t *testing.T) {
	d := NewConnections(2, 2)
	for d.Enter(&connFrom{addr: "10.0.0.1"}, d.Count() >= 2) == nil {
	}
	require.Equal(t, 2+32, d.Count())
	require.NoError(t, d.Enter(&connFrom{addr: "10.0.0.2"}, true))
}

func TestWatchesOfAllConnectionsHaveALimit(t *testing.T) {
	require.Equal(t, 64<<20, WatchBytesMax(64<<20, 1<<30-1))
	require.Equal(t, 64<<10, WatchBytesMax(64<<20, 1<<30))
	require.Equal(t, 1<<20, WatchBytesMax(1<<20, 1<<29), "a low limit for each does not lower that for all")
	require.Equal(t, 100<<20, WatchBytesMax(100<<20, 1<<30), "a higher one raises it")
}

type connAt struct {
	net.Conn
	remote net.Addr
}

func (c *connAt) RemoteAddr() net.Addr { return c.remote }

func TestLimitOfAnAddressAppliesToOtherMachines(t *testing.T) {
	for addr, remote := range map[net.Addr]bool{
		memnet.Addr{Host: "10.0.0.1", Port: 1}:                 true,
		memnet.Addr{Host: "127.0.0.1", Port: 1}:                false,
		memnet.Addr{Host: "client", Port: 1}:                   false,
		&net.TCPAddr{IP: net.ParseIP("fe80::1"), Zone: "eth0"}: true,
		&net.TCPAddr{}:           false, // a tunnel may know no address
		&net.UnixAddr{Name: "@"}: false,
	} {
		conns := NewConnections(10, 1)
		require.NoError(t, conns.Enter(&connAt{remote: addr}, false))

		err := conns.Enter(&connAt{remote: addr}, false)
		require.Equal(t, remote, err != nil, "%v: %v", addr, err)
	}
}
