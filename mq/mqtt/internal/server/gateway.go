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

// Gateway implements mqtt.Gateway, which documents the contract of each method. All methods are safe for concurrent
// use.
type Gateway struct {
	cfg     Config
	topics  []string
	addr    string
	name    string // for ClientInfo.Gateway
	log     *slog.Logger
	stopLog func()
	hooks   hooks
	counts  counts
	limits  *gateway.LimitLog

	memory           memoryParts
	connectionBudget *gateway.Budget // for memory.connections
	loginBudget      *gateway.Budget // for the CONNECT packets that are being read or checked
	budget           *gateway.Budget // for memory.accounts

	ctx      context.Context // ends with the gateway
	cancel   context.CancelFunc
	server   *gateway.Server
	backends *gateway.Supervisor[*backend]

	disconnects atomic.Int64 // counts the calls of Disconnect
}

// Start listens, and connects to the cluster. If the cluster is not ready within 3 s, Start returns a gateway that
// keeps trying in the background.
func Start(ctx context.Context, cfg Config) (*Gateway, error) {
	cfg, err := cfg.withDefaults()
	if err = errors.Join(err, cfg.Cluster.Check("mqtt")); err != nil {
		return nil, err
	}

	l, err := cfg.Endpoint.Listen(ctx)
	if err != nil {
		return nil, err
	}

	g := &Gateway{cfg: cfg, topics: cfg.topics()}
	g.log, g.stopLog = loglimit.Wrap(cfg.Logger)
	g.hooks.log = g.log
	g.hooks.wrap(&g.cfg)
	g.limits = gateway.NewLimitLog("MQTT", cfg.Logger)
	g.openBudgets()
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.addr, g.name = gateway.Names(l)
	g.server = gateway.NewServer(g.ctx, "MQTT", g.log, g.limits, g.connect)
	g.backends = gateway.NewSupervisor("MQTT", g.log.With("address", g.addr), func() *backend { return newBackend(g) })
	g.backends.Start(g.ctx)
	g.server.Start(l)
	if err := g.backends.AwaitStart(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("mqtt: %w", err), ctx.Err(), g.Close())
	}
	return g, nil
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
	if b, _ := g.backends.Current(); b != nil {
		for _, c := range b.conns() {
			if c.connected() {
				clients = append(clients, c.info)
			}
		}
	}
	slices.SortFunc(clients, func(a, b ClientInfo) int { return cmp.Compare(a.ID, b.ID) })
	return clients
}

// Disconnect stops the connections for which match returns true. It also fails all logins in progress, since they may
// have passed Authenticate with a password that has just been withdrawn.
func (g *Gateway) Disconnect(match func(ClientInfo) bool) {
	g.disconnects.Add(1)
	b, _ := g.backends.Current()
	if b == nil {
		return
	}
	for _, c := range b.conns() {
		if match(c.info) {
			c.stop(refusal(packet.NotAuthorized, "the client must log in again"))
		}
	}
}

// Health returns nil while the gateway serves clients, and otherwise the reason why it does not.
func (g *Gateway) Health() error {
	b, err := g.backends.Current()
	if g.server.Open().Err() != nil {
		err = mq.ErrClosed
	} else if b != nil {
		err = b.health()
	}
	if err != nil {
		return fmt.Errorf("mqtt: %w", err)
	}
	return nil
}

// Shutdown disconnects the clients and saves their sessions. If ctx ends first, it abandons that work as Close does.
func (g *Gateway) Shutdown(ctx context.Context) error {
	defer context.AfterFunc(ctx, g.cancel)()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		g.end()
	}()
	<-g.ctx.Done()
	if err := g.hooks.await(ended); err != nil {
		return errors.Join(ctx.Err(), err)
	}
	return ctx.Err()
}

// end stops serving, waits for the clients to leave, cancels g.ctx, and waits for all goroutines.
func (g *Gateway) end() {
	g.server.Stop()
	b, _ := g.backends.Current()
	if b != nil {
		b.drain(&packet.Error{Code: packet.ServerShuttingDown, Text: "the gateway is shutting down"})
	}
	g.server.Wait()
	if b != nil {
		ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
		defer cancel()
		_ = b.producer.Flush(ctx) // what remains was never acknowledged
	}
	g.cancel()
	g.backends.Wait()
	g.stopLog()
}

// Close ends the gateway without saving anything: with g.ctx cancelled, every write of Shutdown fails at once.
func (g *Gateway) Close() error {
	g.cancel()
	return g.Shutdown(context.Background())
}
