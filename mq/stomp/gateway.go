package stomp

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// Gateway serves STOMP clients. All methods are safe for concurrent use.
type Gateway struct {
	shell exchange.Shell // the listener and the connection to the cluster, which work as in the AMQP gateway

	counts struct{ refusedConnections, failedConnections, refusedFrames atomic.Int64 }
}

// ClientInfo describes a connected client.
type ClientInfo struct {
	ID          string // chosen by the gateway
	Name        string // the header client-id of its CONNECT, if it has one
	User        string
	VirtualHost string
	Address     string
	Since       time.Time
}

// Start listens, and connects to the cluster. If the cluster does not serve within 3 s, as while it is short of nodes,
// Start returns anyway: the gateway keeps trying, and Health says why it waits. ctx bounds only the call.
//
// Errors: a Config that is invalid or insecure, an address that cannot be listened on, credentials or rights that the
// cluster refuses, and ctx's.
func Start(ctx context.Context, cfg Config) (*Gateway, error) {
	settings, err := exchange.Config(cfg).Check(protocol)
	if err = errors.Join(err, settings.CheckCluster()); err != nil {
		return nil, err
	}
	g := &Gateway{}
	if err := g.shell.Start(ctx, settings, g.connect); err != nil {
		return nil, err
	}
	return g, nil
}

// Addr returns the address that the gateway listens on, with the port that it got. It is empty without Config.Address.
func (g *Gateway) Addr() string { return g.shell.Addr }

// Serve serves the clients of another listener until it or the gateway is closed, and closes it. Config.TLS does not
// apply: use tls.NewListener. After Shutdown or Close it returns mq.ErrClosed.
func (g *Gateway) Serve(l net.Listener) error { return g.shell.Server.Serve(l) }

// ServeConn serves one client, and returns when it has closed the connection. The connection counts as encrypted if it
// is a *tls.Conn, and as local if its remote address is on loopback, in memory, a pipe or a Unix socket. Any web
// page can make a browser on this machine connect to loopback, so give a WebSocket to ServeUpgraded.
func (g *Gateway) ServeConn(conn net.Conn) { g.shell.Server.ServeConn(conn, nil) }

// ServeUpgraded is ServeConn for a connection that an HTTP request has opened, such as a WebSocket. The request tells
// the client's address and its TLS state. It is not local if it has a header of a proxy, such as X-Forwarded-For, or
// comes from a web page whose Origin is not localhost or a loopback address.
func (g *Gateway) ServeUpgraded(conn net.Conn, r *http.Request) {
	g.shell.Server.ServeConn(conn, new(gateway.OriginOfRequest(r)))
}

// Clients returns the clients that are connected to this gateway, the oldest first.
func (g *Gateway) Clients() []ClientInfo { return exchange.Clients[ClientInfo](&g.shell) }

// Health returns nil while the gateway serves clients, mq.ErrClosed after it has stopped, and otherwise what it waits
// for. It does not block.
func (g *Gateway) Health() error { return g.shell.Health() }

// MetricsHandler serves the gateway's metrics in Prometheus's text format. Their names begin with vivarium_stomp_.
func (g *Gateway) MetricsHandler() http.Handler { return g.shell.MetricsHandler(g.metrics) }

func (g *Gateway) metrics() []gateway.Metric {
	return []gateway.Metric{
		gateway.Counter("connect_errors_total", g.counts.refusedConnections.Load(), "First frames that got an ERROR."),
		gateway.Counter("frame_errors_total", g.counts.refusedFrames.Load(), "Frames that got an ERROR, after which the connection went on."),
		gateway.Counter("fatal_errors_total", g.counts.failedConnections.Load(), "Connections that ended with an ERROR."),
	}
}

// Shutdown closes the listeners, ends the deliveries, and gives clients a second to acknowledge what they hold. It then
// sends the receipts that are due, requeues the other messages, and ends each connection with the ERROR
// "connection_forced". After 7 s it continues as Close does. It does so too if ctx ends, and then returns ctx's error.
// It is idempotent.
func (g *Gateway) Shutdown(ctx context.Context) error { return g.shell.Shutdown(ctx) }

// Close stops the gateway without notifying its clients. A SEND without a receipt may be lost, and a message whose
// acknowledgement was under way may be redelivered. It is idempotent.
func (g *Gateway) Close() error { return g.shell.Close() }
