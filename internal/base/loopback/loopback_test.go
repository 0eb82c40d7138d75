package loopback

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

func TestHosts(t *testing.T) {
	for _, host := range []string{"localhost", "LocalHost", "127.0.0.1", "127.3.2.1", "::1", "::1%lo", "::ffff:127.0.0.1"} {
		require.True(t, IsHost(host), host)
	}
	for _, host := range []string{"", "0.0.0.0", "::", "192.0.2.1", "localhost.example", "127.0.0.1.example"} {
		require.False(t, IsHost(host), host)
	}
}

// ownAddr is an address of a program's own type.
type ownAddr string

func (a ownAddr) Network() string { return "tcp" }
func (a ownAddr) String() string  { return string(a) }

func TestAddresses(t *testing.T) {
	for _, c := range []struct {
		addr           net.Addr
		local, exposed bool
	}{
		{addr: &net.TCPAddr{IP: net.IPv6loopback, Port: 1}, local: true},
		{addr: ownAddr("127.0.0.1:1"), local: true},
		{addr: &net.UnixAddr{Name: "/run/socket"}, local: true},
		{addr: memnet.Addr{Host: "192.0.2.1", Port: 1}, local: true},
		{addr: &net.TCPAddr{Port: 1}, exposed: true},
		{addr: ownAddr("[::]:1"), exposed: true},
		{addr: ownAddr("192.0.2.1:1"), exposed: true},
		{addr: ownAddr("tunnel:1")},
		{addr: ownAddr("localhost:1")},
		{addr: nil},
	} {
		require.Equal(t, c.local, IsLocal(c.addr), c.addr)
		require.Equal(t, c.exposed, IsExposed(c.addr), c.addr)
	}
}

func TestProxies(t *testing.T) {
	for _, name := range []string{"Via", "Forwarded", "X-Real-IP", "X-Forwarded-For", "X-Forwarded-Proto", "x-forwarded-host"} {
		require.True(t, IsProxied(map[string][]string{name: {"", "proxy"}}), name)
	}
	require.False(t, IsProxied(map[string][]string{"User-Agent": {"curl"}}))
}
