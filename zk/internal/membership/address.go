package membership

import (
	"net"
	"net/netip"
	"slices"
	"strconv"
)

// HostOf returns the host of host:port, or "" if the address is malformed.
func HostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// PortOf returns the port of host:port, or 0 if the address is malformed.
func PortOf(address string) int {
	_, port, _ := net.SplitHostPort(address)
	n, _ := strconv.Atoi(port)
	return n
}

// HasHost reports whether one of addresses has the same host as address.
func HasHost(addresses []string, address string) bool {
	return slices.ContainsFunc(addresses, func(a string) bool { return HostOf(a) == HostOf(address) })
}

// IsUnspecified reports whether a host means all interfaces.
func IsUnspecified(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "" || (err == nil && ip.IsUnspecified())
}

// FollowPort returns the address to listen at after a configured address has changed from oldAddress to newAddress. The
// port follows the change if listen had the old port. The host never changes, because a new host is either another
// machine or just another name of this machine.
func FollowPort(listen, oldAddress, newAddress string) string {
	host, port, _ := net.SplitHostPort(listen)
	_, oldPort, _ := net.SplitHostPort(oldAddress)
	_, newPort, err := net.SplitHostPort(newAddress)
	if err != nil || port != oldPort {
		return listen
	}
	return net.JoinHostPort(host, newPort)
}
