package mqtt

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

// Gateway serves MQTT clients. All methods are safe for concurrent use.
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

// Start listens, and connects to the cluster. If the cluster does not serve within 3 s, as while it is short of nodes,
// Start returns all the same: the gateway keeps trying, and Health says why it waits. ctx bounds only the call.
//
// Errors: a Config that is invalid or insecure, an address that cannot be listened on, credentials or rights that the
// cluster refuses, and ctx's.
func Start(ctx context.Context, cfg Config) (*Gateway, error) {
	cfg, err := cfg.withDefaults()
	if err = errors.Join(err, cfg.cluster().Check("mqtt")); err != nil {
		return nil, err
	}

	l, err := cfg.endpoint().Listen(ctx)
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

// Addr returns the address that the gateway listens on, with the port that it got. It is empty without Config.Address.
func (g *Gateway) Addr() string { return g.addr }

// Serve serves the clients of another listener until it or the gateway is closed, and closes it. Config.TLS does not
// apply: use tls.NewListener. After Shutdown or Close it returns mq.ErrClosed.
func (g *Gateway) Serve(l net.Listener) error { return g.server.Serve(l) }

// ServeConn serves one client, and returns when it has closed the connection. The connection counts as encrypted if it
// is a *tls.Conn, and as local if its remote address is on loopback, in memory, a pipe or a Unix socket. Any web
// page can make a browser on this machine connect to loopback, so give a WebSocket to ServeUpgraded.
func (g *Gateway) ServeConn(conn net.Conn) { g.server.ServeConn(conn, nil) }

// ServeUpgraded is ServeConn for a connection that an HTTP request has opened, such as a WebSocket. The request tells
// the client's address and its TLS state. It is not local if it has a header of a proxy, such as X-Forwarded-For, or
// comes from a web page whose Origin is not localhost or a loopback address.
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

// Disconnect ends the connections to this gateway for which match returns true, as when a user's password has been
// withdrawn. It does not wait for them. Their sessions stay, and their wills are sent if Authorize allows that.
// Clients that are logging in at that moment must connect again.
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

// Health returns nil while the gateway serves clients, mq.ErrClosed after its end, and otherwise what it waits for. It
// does not block. A topic that becomes unreachable shows within 15 s.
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

// Shutdown closes the listeners, waits up to a second for the acknowledgements under way, disconnects the clients,
// saves their sessions and sends the wills that have no delay. If ctx ends first, it goes on as Close does and returns
// ctx's error. It is idempotent. A hook must not call it.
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

// Close ends the gateway without saving anything. Other gateways, or the next one, send its clients' wills, and those
// clients may get messages of QoS 1 again. It is idempotent. If a hook has not returned after 3 s, Close leaves that
// client's goroutines behind and returns an error. So a hook must not call it.
func (g *Gateway) Close() error {
	g.cancel()
	return g.Shutdown(context.Background())
}
