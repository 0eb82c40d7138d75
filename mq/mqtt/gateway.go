package mqtt

import (
	"context"
	"net"
	"net/http"

	"github.com/vivarium-go/vivarium/mq/mqtt/internal/server"
)

// Gateway serves MQTT clients. All methods are safe for concurrent use.
type Gateway struct {
	server *server.Gateway
}

// Start listens, and connects to the cluster. If the cluster does not serve within 3 s, as while it is short of nodes,
// Start returns anyway: the gateway keeps trying, and Health says why it waits. ctx bounds only the call.
//
// Errors: a Config that is invalid or insecure, an address that cannot be listened on, credentials or rights that the
// cluster refuses, and ctx's.
func Start(ctx context.Context, cfg Config) (*Gateway, error) {
	s, err := server.Start(ctx, cfg.serverConfig())
	if err != nil {
		return nil, err
	}
	return &Gateway{server: s}, nil
}

// Addr returns the address that the gateway listens on, with the port that it got. It is empty without Config.Address.
func (g *Gateway) Addr() string { return g.server.Addr() }

// Serve serves the clients of another listener until it or the gateway is closed, and closes it. Config.TLS does not
// apply: use tls.NewListener. After Shutdown or Close it returns mq.ErrClosed.
func (g *Gateway) Serve(l net.Listener) error { return g.server.Serve(l) }

// ServeConn serves one client, and returns when it has closed the connection. The connection counts as encrypted if it
// is a *tls.Conn, and as local if its remote address is on loopback, in memory, a pipe or a Unix socket. Any web
// page can make a browser on this machine connect to loopback, so give a WebSocket to ServeUpgraded.
func (g *Gateway) ServeConn(conn net.Conn) { g.server.ServeConn(conn) }

// ServeUpgraded is ServeConn for a connection that an HTTP request has opened, such as a WebSocket. The request tells
// the client's address and its TLS state. It is not local if it has a header of a proxy, such as X-Forwarded-For, or
// comes from a web page whose Origin is not localhost or a loopback address.
func (g *Gateway) ServeUpgraded(conn net.Conn, r *http.Request) { g.server.ServeUpgraded(conn, r) }

// Clients returns the clients that are connected to this gateway, sorted by id.
func (g *Gateway) Clients() (clients []ClientInfo) {
	for _, client := range g.server.Clients() {
		clients = append(clients, ClientInfo(client))
	}
	return clients
}

// Disconnect ends the connections to this gateway for which match returns true, as when a user's password has been
// revoked. It does not wait for them. Their sessions stay, and their wills are sent if Authorize allows that. Clients
// that are logging in at that moment must connect again.
func (g *Gateway) Disconnect(match func(ClientInfo) bool) {
	g.server.Disconnect(func(client server.ClientInfo) bool { return match(ClientInfo(client)) })
}

// Health returns nil while the gateway serves clients, mq.ErrClosed after it has stopped, and otherwise what it waits
// for. It does not block. A topic that becomes unreachable shows within 15 s.
func (g *Gateway) Health() error { return g.server.Health() }

// MetricsHandler serves the gateway's metrics in Prometheus's text format. Their names begin with vivarium_mqtt_.
func (g *Gateway) MetricsHandler() http.Handler { return http.HandlerFunc(g.server.ServeMetrics) }

// Shutdown closes the listeners, waits up to a second for the acknowledgements under way, disconnects the clients,
// saves their sessions and sends the wills that have no delay. If ctx ends first, it continues as Close does and
// returns ctx's error. It is idempotent. A hook must not call it.
func (g *Gateway) Shutdown(ctx context.Context) error { return g.server.Shutdown(ctx) }

// Close stops the gateway without saving anything. Other gateways, or the next one, send its clients' wills, and those
// clients may get messages of QoS 1 again. It is idempotent. If a hook has not returned after 3 s, Close leaves that
// client's goroutines behind and returns an error. So a hook must not call it.
func (g *Gateway) Close() error { return g.server.Close() }
