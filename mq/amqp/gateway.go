package amqp

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// Gateway serves AMQP clients. All methods are safe for concurrent use.
type Gateway struct {
	shell       exchange.Shell // all of the gateway but its wire protocol: listener, admission, exchanges and queues
	channelsMax int
	heartbeat   time.Duration

	waiting     context.Context // when it ends, connections no longer wait for the cluster
	stopWaiting context.CancelCauseFunc

	channels, blocked, violations, timeouts atomic.Int64 // described in metrics
}

// ClientInfo describes a connected client.
type ClientInfo struct {
	ID          string // chosen by the gateway
	Name        string // the client's property connection_name, if it has one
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
	settings, err := cfg.fill()
	if err = errors.Join(err, settings.CheckCluster()); err != nil {
		return nil, err
	}
	g := &Gateway{channelsMax: cfg.ChannelsMax, heartbeat: cfg.Heartbeat}
	g.waiting, g.stopWaiting = context.WithCancelCause(context.Background())
	if err := g.shell.Start(ctx, settings, g.admit); err != nil {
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
// is a *tls.Conn, and as local if its remote address is on loopback, in memory, a pipe or a Unix socket.
func (g *Gateway) ServeConn(conn net.Conn) { g.shell.Server.ServeConn(conn, nil) }

// Clients returns the clients that are connected to this gateway, the oldest first.
func (g *Gateway) Clients() []ClientInfo { return exchange.Clients[ClientInfo](&g.shell) }

// Queue returns the configuration with which [mq.Client.NewQueue] reads and writes a queue that a client has declared.
// It names the queue's topic. An exclusive queue has no topic, so Queue returns an error for it, as for a queue that
// does not exist.
func (g *Gateway) Queue(ctx context.Context, virtualHost, name string) (mq.QueueConfig, error) {
	cfg, err := g.shell.Broker.Queue(ctx, virtualHost, name)
	return cfg, g.shell.Wrap(err)
}

// AddVirtualHost adds a virtual host while the gateway runs, for example one for each test. The cluster stores it, and
// all gateways with this Config.Name serve it. It is not an error if the virtual host exists.
func (g *Gateway) AddVirtualHost(ctx context.Context, name string) error {
	return g.shell.Wrap(g.shell.Broker.AddVirtualHost(ctx, name))
}

// Health returns nil while the gateway serves clients, mq.ErrClosed after it has stopped, and otherwise what it waits
// for. It does not block.
func (g *Gateway) Health() error { return g.shell.Health() }

// MetricsHandler serves the gateway's metrics in Prometheus's text format. Their names begin with vivarium_amqp_.
func (g *Gateway) MetricsHandler() http.Handler { return g.shell.MetricsHandler(g.metrics) }

func (g *Gateway) metrics() []gateway.Metric {
	return []gateway.Metric{
		gateway.Gauge("channels", g.channels.Load(), "Open channels."),
		gateway.Gauge("connections_blocked", g.blocked.Load(), "Connections whose publication has waited for a second or more."),
		gateway.Counter("protocol_errors_total", g.violations.Load(), "Connections ended for a malformed or misplaced frame."),
		gateway.Counter("timeouts_total", g.timeouts.Load(), "Connections ended for missed heartbeats, or for not reading."),
	}
}

// Shutdown closes the listeners, and reads no further from clients. It waits up to 5 s for the confirms and
// acknowledgements under way, requeues the messages that clients hold, and closes each connection with the reply code
// 320, CONNECTION_FORCED. If ctx ends first, it continues as Close does and returns ctx's error. It is idempotent.
func (g *Gateway) Shutdown(ctx context.Context) error {
	stopWaiting := func() { g.stopWaiting(errShutdown) }
	defer time.AfterFunc(exchange.DrainTimeout, stopWaiting).Stop()
	defer context.AfterFunc(ctx, stopWaiting)()
	return g.shell.Shutdown(ctx)
}

// Close stops the gateway without waiting for clients or the cluster. A publication that is not confirmed may be lost,
// and a message whose acknowledgement was under way may be redelivered. It is idempotent.
func (g *Gateway) Close() error {
	g.stopWaiting(errShutdown)
	return g.shell.Close()
}
