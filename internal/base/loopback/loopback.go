// Package loopback is the one place that decides whether a host, an address or an HTTP request is local to this
// machine. It judges addresses, and never the type of a listener or a connection, which a program may have wrapped.
package loopback

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

// IsHost reports whether a host is a loopback address or the name localhost, in any case. It resolves no name. The
// empty host means all interfaces, and is not local.
func IsHost(host string) bool {
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback()
}

// IsPeer reports whether the host:port of a connection's other end has a loopback address. A name does not count,
// because the system reports none: it could only be the peer's own claim.
func IsPeer(address string) bool { return ipOf(address).IsLoopback() }

// IsLocal reports whether only this machine can have or reach an address.
func IsLocal(addr net.Addr) bool {
	return addr != nil && (IsPrivate(addr) || IsPeer(addr.String()))
}

// IsExposed reports whether an address is an IP address that other machines can reach. The address of an unknown
// network is neither local nor exposed.
func IsExposed(addr net.Addr) bool {
	return addr != nil && !IsLocal(addr) && ipOf(addr.String()).IsValid()
}

// IsPrivate reports whether an address belongs to a network that never leaves this machine: memory, a pipe or a Unix
// socket.
func IsPrivate(addr net.Addr) bool {
	switch addr.(type) {
	case nil:
		return false
	case memnet.Addr, *net.UnixAddr:
		return true
	}
	return addr.Network() == "pipe"
}

// ipOf returns the IP address of a host with or without a port, or the zero value if it has none.
func ipOf(address string) netip.Addr {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = address
	} else if host == "" {
		return netip.IPv6Unspecified()
	}
	ip, _ := netip.ParseAddr(host)
	return ip
}

// proxyHeaders are what proxies and tunnels add to a request besides X-Forwarded-*, in lower case.
var proxyHeaders = []string{"forwarded", "via", "x-real-ip", "x-client-ip", "true-client-ip", "cf-connecting-ip"}

// IsProxied reports whether an HTTP request has a header that proxies add. Such a request is not local even if the
// proxy is.
func IsProxied(header map[string][]string) bool {
	for name, values := range header {
		name = strings.ToLower(name)
		ofProxy := slices.Contains(proxyHeaders, name) || strings.HasPrefix(name, "x-forwarded-")
		if ofProxy && strings.Join(values, "") != "" {
			return true
		}
	}
	return false
}
