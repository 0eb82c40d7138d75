package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// Gateway implements mqtt.Gateway, which documents the contract of each method. It is safe for concurrent use.
//
// A Gateway holds what must survive an outage of the cluster: the listeners, the memory budgets and the counters. The
// connections to the cluster, and the MQTT clients, belong to a backend. When the backend fails, as when its ZooKeeper
// session expires, the supervisor opens a new backend. In between the gateway has no backend and no clients.
type Gateway struct {
	cfg    Config
	topics []string // the Kafka topics of publications; the first is the default
	addr   string
	name   string // the host's name and addr, for ClientInfo.Gateway
	hooks  hooks
	counts counts

	log     *slog.Logger // cfg.Logger with a rate limit
	stopLog func()
	limits  *gateway.LimitLog // logs and counts each time that a client reaches a limit

	memory           memoryParts
	connectionBudget *gateway.Budget // for the fixed cost of each connection
	loginBudget      *gateway.Budget // for the CONNECT packets that are being read or checked
	budget           *gateway.Budget // for subscriptions, wills and incoming packets

	ctx      context.Context // the parent of the contexts of all backends and connections
	cancel   context.CancelFunc
	server   *gateway.Server // accepts connections, and passes each to connect
	backends *gateway.Supervisor[*backend]

	// loginEpoch grows with each call of Disconnect. A login that began in an earlier epoch is refused.
	loginEpoch atomic.Int64
}

// Start listens, and connects to the cluster. If the cluster is not ready within 3 s, Start returns a gateway that
// keeps trying in the background.
func Start(ctx context.Context, cfg Config) (*Gateway, error) {
	cfg, configErr := cfg.withDefaults()
	if err := errors.Join(configErr, cfg.Cluster.Check("mqtt")); err != nil {
		return nil, err
	}
	listener, err := cfg.Endpoint.Listen(ctx)
	if err != nil {
		return nil, err
	}

	g := newGateway(cfg, listener)
	g.backends.Start(g.ctx)
	g.server.Start(listener)
	if err := g.backends.AwaitStart(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("mqtt: %w", err), ctx.Err(), g.Close())
	}
	return g, nil
}

// newGateway returns a gateway that does not serve yet. listener is nil if the Config has no address.
func newGateway(cfg Config, listener net.Listener) *Gateway {
	g := &Gateway{cfg: cfg, topics: cfg.topics(), limits: gateway.NewLimitLog("MQTT", cfg.Logger)}
	g.addr, g.name = gateway.Names(listener)
	g.log, g.stopLog = loglimit.Wrap(cfg.Logger)
	g.hooks.log = g.log
	g.hooks.wrap(&g.cfg)
	g.openBudgets()

	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.server = gateway.NewServer(g.ctx, "MQTT", g.log, g.limits, g.connect)
	g.backends = gateway.NewSupervisor("MQTT", g.log.With("address", g.addr), func() *backend { return newBackend(g) })
	return g
}

// Addr returns the address that the gateway listens on, or "" if it has no listener of its own.
func (g *Gateway) Addr() string { return g.addr }

// Serve serves the clients of another listener, until that listener or the gateway is closed.
func (g *Gateway) Serve(l net.Listener) error { return g.server.Serve(l) }

// ServeConn serves one client, and returns after it has closed the connection.
func (g *Gateway) ServeConn(conn net.Conn) { g.server.ServeConn(conn, nil) }

// ServeUpgraded is ServeConn for a WebSocket. The client's address and TLS state come from the HTTP request.
func (g *Gateway) ServeUpgraded(conn net.Conn, r *http.Request) {
	g.server.ServeConn(conn, new(gateway.OriginOfRequest(r)))
}

// Clients returns the clients that are connected to this gateway, sorted by id.
func (g *Gateway) Clients() (clients []ClientInfo) {
	for _, c := range g.conns() {
		if c.connected() {
			clients = append(clients, c.info)
		}
	}
	slices.SortFunc(clients, func(a, b ClientInfo) int { return cmp.Compare(a.ID, b.ID) })
	return clients
}

// conns returns the connections whose clients have logged in.
func (g *Gateway) conns() []*conn {
	b, _ := g.backends.Current() // the error only says why there is no backend
	if b == nil {
		return nil
	}
	return b.conns()
}

// Disconnect stops the connections for which match returns true. It also fails all logins in progress, since they may
// have passed Authenticate with a password that has just been withdrawn.
func (g *Gateway) Disconnect(match func(ClientInfo) bool) {
	g.loginEpoch.Add(1)
	for _, c := range g.conns() {
		if match(c.info) {
			c.stop(refusal(packet.NotAuthorized, "the client must log in again"))
		}
	}
}

// Health returns nil while the gateway serves clients, and otherwise the reason why it does not.
func (g *Gateway) Health() error {
	if g.stopping() {
		return fmt.Errorf("mqtt: %w", mq.ErrClosed)
	}
	if err := g.server.ListenerFault(); err != nil {
		return fmt.Errorf("mqtt: %w", err)
	}
	b, err := g.backends.Current()
	if err != nil {
		return fmt.Errorf("mqtt: %w", err)
	}
	if err := b.health(); err != nil {
		return fmt.Errorf("mqtt: %w", err)
	}
	return nil
}

// stopping reports whether Shutdown or Close has been called.
func (g *Gateway) stopping() bool { return g.server.Open().Err() != nil }

// Shutdown disconnects the clients and saves their sessions. If ctx ends first, it abandons that work as Close does.
func (g *Gateway) Shutdown(ctx context.Context) error {
	stopWatching := context.AfterFunc(ctx, g.cancel)
	defer stopWatching()

	// A call of Authenticate or Authorize that never returns would block these steps forever. They run in a goroutine,
	// so that Shutdown can give up on them.
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		g.drain()
		g.cancel()
		g.backends.Wait()
		g.stopLog()
	}()

	<-g.ctx.Done()                                  // the clients have left, ctx has ended, or Close was called
	if err := g.hooks.await(finished); err != nil { // fails if it gives up on such a call
		return errors.Join(ctx.Err(), err)
	}
	return ctx.Err()
}

// drain closes the listeners, disconnects the clients, and waits until their sessions and publications are written.
func (g *Gateway) drain() {
	g.server.Stop()
	b, _ := g.backends.Current()
	if b == nil {
		g.server.Wait()
		return
	}

	b.drain(&packet.Error{Code: packet.ServerShuttingDown, Text: "the gateway is shutting down"})
	g.server.Wait()

	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	_ = b.producer.Flush(ctx) // a record that stays unwritten was never acknowledged to its client
}

// Close ends the gateway without saving anything: with g.ctx cancelled, every write of Shutdown fails at once.
func (g *Gateway) Close() error {
	g.cancel()
	return g.Shutdown(context.Background())
}
