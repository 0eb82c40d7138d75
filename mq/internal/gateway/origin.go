package gateway

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"net/url"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

// Origin is where a connection comes from.
type Origin struct {
	Address string
	Local   bool                 // from this machine
	TLS     *tls.ConnectionState // nil without TLS
}

// originOf completes the TLS handshake of a connection that has one.
func originOf(ctx context.Context, c net.Conn) (Origin, error) {
	o := Origin{Local: isLocal(c.RemoteAddr())}
	if addr := c.RemoteAddr(); addr != nil {
		o.Address = addr.String()
	}
	if secure, ok := c.(*tls.Conn); ok {
		if err := secure.HandshakeContext(ctx); err != nil {
			return o, err
		}
		o.TLS = new(secure.ConnectionState())
	}
	return o, nil
}

// OriginOfRequest returns the origin of a connection that an HTTP request has opened. A request that a proxy has
// forwarded is not from this machine, even if the proxy is. Nor is one that a browser makes for a page from elsewhere.
// Comparing Origin with Host would not tell that, since any site can point its own name at loopback.
func OriginOfRequest(r *http.Request) Origin {
	forwarded := r.Header.Get("Forwarded") != "" || r.Header.Get("X-Forwarded-For") != "" || r.Header.Get("X-Real-Ip") != ""
	if page := r.Header.Get("Origin"); page != "" {
		u, err := url.Parse(page)
		forwarded = forwarded || err != nil || !isLoopbackHost(u.Hostname())
	}
	own, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return Origin{Address: r.RemoteAddr, Local: !forwarded && (isLoopback(r.RemoteAddr) || isPrivate(own)), TLS: r.TLS}
}

// isLocal reports whether only this machine can have or reach an address.
func isLocal(addr net.Addr) bool {
	return addr != nil && (isPrivate(addr) || isLoopback(addr.String()))
}

// isPrivate reports whether an address belongs to a network that never leaves this machine.
func isPrivate(addr net.Addr) bool {
	switch addr.(type) {
	case nil:
		return false
	case memnet.Addr, *net.UnixAddr:
		return true
	}
	return addr.Network() == "pipe"
}

func isLoopback(hostPort string) bool {
	addr, err := netip.ParseAddrPort(hostPort)
	return err == nil && addr.Addr().IsLoopback()
}

func isLoopbackHost(host string) bool {
	return host == "localhost" || isLoopback(net.JoinHostPort(host, "0"))
}
