//go:build integration

package memnet_test

import (
	"net"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

// While a server is down, its port refuses connections, and no other socket gets it.
func TestExposedPortIsReserved(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("other systems have other rules for binding a port that is in use")
	}
	n := memnet.New()
	defer n.Expose(2888)()
	l, err := n.Host("zk-1").Listen(t.Context(), "tcp", "zk-1:2181")
	require.NoError(t, err)
	require.NoError(t, l.Close())
	addr, err := net.ResolveTCPAddr("tcp", l.Addr().String())
	require.NoError(t, err)
	_, err = net.DialTCP("tcp", nil, addr)
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
	_, err = net.DialTCP("tcp", addr, addr)
	require.ErrorIs(t, err, syscall.EADDRINUSE)

	l, err = n.Host("zk-1").Listen(t.Context(), "tcp", "zk-1:2181")
	require.NoError(t, err)
	require.Equal(t, addr.String(), l.Addr().String())
	require.NoError(t, l.Close())
}
