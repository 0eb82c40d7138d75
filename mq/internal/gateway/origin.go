package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
)

// These estimate the memory that the layers below a gateway's protocol keep for one connection.
const (
	// tlsBytes covers the keys, and the buffer for a record of the largest size.
	tlsBytes = 32 << 10
	// upgradedBytes covers the buffers and the goroutines of an HTTP server and a WebSocket.
	upgradedBytes = 64 << 10
	// headerBytes is what one header of a request takes beyond its text.
	headerBytes = 128
)

// UsualTransportBytes is enough for TLS and a WebSocket with a browser's request. The gateways' default budgets allow
// that much for each of ConnectionsMax clients.
const UsualTransportBytes = tlsBytes + upgradedBytes + 16<<10

// Origin is where a connection comes from.
type Origin struct {
	Address string
	Local   bool                 // from this machine
	TLS     *tls.ConnectionState // nil without TLS

	requestBytes int // the memory for the HTTP request that has opened the connection, if there is one
}

// TransportBytes estimates the memory for the connection's TLS and WebSocket, which the gateway must count.
func (o Origin) TransportBytes() int {
	if o.TLS == nil {
		return o.requestBytes
	}
	return o.requestBytes + tlsBytes
}

// requestBytes estimates the memory for an upgraded request. The HTTP server keeps it until the connection ends.
func requestBytes(r *http.Request) int {
	bytes := upgradedBytes + len(r.Host) + 2*len(r.RequestURI) // the URL is kept both raw and decoded
	for name, values := range r.Header {
		for _, value := range values {
			bytes += headerBytes + len(name) + len(value)
		}
	}
	return bytes
}

// tlsConn is a *tls.Conn, or a program's type that embeds one.
type tlsConn interface {
	HandshakeContext(context.Context) error
	ConnectionState() tls.ConnectionState
}

var _ tlsConn = (*tls.Conn)(nil)

// originOf completes the TLS handshake of a connection that has one.
func originOf(ctx context.Context, c net.Conn) (Origin, error) {
	o := Origin{Local: loopback.IsLocal(c.RemoteAddr())}
	if addr := c.RemoteAddr(); addr != nil {
		o.Address = addr.String()
	}
	if secure, ok := c.(tlsConn); ok {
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
	foreignPage := false
	if page := r.Header.Get("Origin"); page != "" {
		u, err := url.Parse(page)
		foreignPage = err != nil || !loopback.IsHost(u.Hostname())
	}
	own, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	localPeer := loopback.IsPeer(r.RemoteAddr) || loopback.IsPrivate(own) // private: memory, a pipe or a Unix socket
	local := localPeer && !loopback.IsProxied(r.Header) && !foreignPage
	return Origin{Address: r.RemoteAddr, Local: local, TLS: r.TLS, requestBytes: requestBytes(r)}
}

// IsRefusedTLS reports whether an error of PendingConn.Origin comes from the TLS handshake itself. It returns false if
// the connection has merely ended, as that of a port probe does.
func IsRefusedTLS(err error) bool {
	_, ofNetwork := errors.AsType[net.Error](err)
	return !ofNetwork && Ignore(err, io.EOF, context.Canceled) != nil
}
