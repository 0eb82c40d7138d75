package mqtt

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// startWait is how long Start waits for the cluster.
const startWait = 3 * time.Second

// backoff paces the attempts to reach the cluster.
var backoff = retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}

// Gateway serves MQTT clients. All methods are safe for concurrent use.
type Gateway struct {
	cfg     Config
	topics  []string
	addr    string
	name    string // for ClientInfo.Gateway
	log     *slog.Logger
	stopLog func()
	lobby   *lobby
	hooks   hooks
	counts  counts

	ctx         context.Context // ends with the gateway
	cancel      context.CancelFunc
	open        context.Context // ends when Shutdown or Close begins
	stopServing context.CancelFunc
	serving     sync.WaitGroup // listeners and connections
	supervised  chan struct{}  // closed when supervise has returned

	mu struct {
		sync.Mutex
		backend *backend      // nil while there is none
		err     error         // why there is none
		changed chan struct{} // closed when either changes
	}
}

// Start listens, and connects to the cluster. If the cluster does not serve within 3 s, as while it is short of nodes,
// Start returns all the same: the gateway keeps trying, and Health says why it waits. ctx bounds only the call.
//
// Errors: a Config that is invalid or insecure, an address that cannot be listened on, credentials or rights that the
// cluster refuses, and ctx's.
func Start(ctx context.Context, cfg Config) (*Gateway, error) {
	alerts := cmp.Or(cfg.Logger, slog.Default())
	cfg, err := cfg.withDefaults()
	if err = errors.Join(err, cfg.checkCluster()); err != nil {
		return nil, err
	}
	l, err := listen(ctx, &cfg)
	if err != nil {
		return nil, err
	}
	g := &Gateway{cfg: cfg, topics: cfg.topics(), lobby: newLobby(), supervised: make(chan struct{})}
	g.log, g.stopLog = loglimit.Wrap(cfg.Logger)
	g.hooks.log, g.hooks.stopLog = loglimit.Wrap(alerts)
	g.hooks.wrap(&g.cfg)
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.open, g.stopServing = context.WithCancel(g.ctx)
	g.mu.err, g.mu.changed = errors.New("connecting to the cluster"), make(chan struct{})
	if l != nil {
		g.addr = l.Addr().String()
	}
	host, _ := os.Hostname() // only a label
	g.name = strings.TrimSpace(host + " " + g.addr)
	go g.supervise()
	if l != nil {
		g.serving.Go(func() { _ = g.serve(l) })
	}
	wait, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	if _, err := g.awaitBackend(wait); err != nil && (isPermanent(err) || ctx.Err() != nil) {
		return nil, errors.Join(fmt.Errorf("mqtt: %w", err), ctx.Err(), g.Close())
	}
	return g, nil
}

// listen returns the listener of Config.Address, or nil if there is no address.
func listen(ctx context.Context, cfg *Config) (net.Listener, error) {
	if cfg.Address == "" {
		return nil, nil
	}
	l, err := cfg.Network.Listen(ctx, "tcp", cfg.Address)
	if err != nil {
		return nil, fmt.Errorf("mqtt: %w", err)
	}
	if !cfg.admits(isLocal(l.Addr()), cfg.TLS != nil) {
		return nil, errors.Join(cfg.insecure(), l.Close())
	}
	if cfg.TLS != nil {
		l = tls.NewListener(l, cfg.TLS)
	}
	return l, nil
}

// isPermanent reports whether a failure to open a backend comes from the configuration. What a Kafka client can do to
// the topics does not count: the program that has the brokers must start, or nobody could undo it.
func isPermanent(err error) bool {
	return slices.ContainsFunc([]error{
		zk.ErrAuthFailed, zk.ErrNoAuth, zk.ErrInvalidACL, zk.ErrSessionRequiresSASL, zk.ErrUnimplemented,
		mq.ErrSASLAuthenticationFailed, mq.ErrUnsupportedSASLMechanism, mq.ErrTopicAuthorizationFailed,
		mq.ErrClusterAuthorizationFailed, mq.ErrInvalidConfig, mq.ErrInvalidTopicException,
	}, func(known error) bool { return errors.Is(err, known) })
}

// supervise keeps a backend open until the gateway ends.
func (g *Gateway) supervise() {
	defer close(g.supervised)
	var closed sync.WaitGroup // a hook that blocks in a closed backend must not delay the next one
	defer closed.Wait()
	for failures := 1; g.ctx.Err() == nil; failures++ {
		b := newBackend(g)
		err := b.open()
		if err == nil {
			failures = 1
			g.setBackend(b, nil)
			g.log.Info("the MQTT gateway serves clients", "address", g.addr)
			<-b.ctx.Done()
			err = context.Cause(b.ctx)
		}
		if g.setBackend(nil, err); g.ctx.Err() == nil {
			g.log.Warn("the MQTT gateway cannot serve clients, and connects to the cluster again", "err", err)
		}
		b.close()
		closed.Go(b.wg.Wait)
		_ = retry.Sleep(g.ctx, backoff.Delay(failures))
	}
}

func (g *Gateway) setBackend(b *backend, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.mu.changed)
	g.mu.backend, g.mu.err, g.mu.changed = b, err, make(chan struct{})
}

// backend returns the current backend, or else why there is none.
func (g *Gateway) backend() (_ *backend, changed <-chan struct{}, _ error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.backend, g.mu.changed, g.mu.err
}

// awaitBackend returns the backend. If ctx ends first or waiting is of no use, it returns why there is none.
func (g *Gateway) awaitBackend(ctx context.Context) (*backend, error) {
	for {
		b, changed, err := g.backend()
		if b != nil || isPermanent(err) {
			return b, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, err
		}
	}
}

// Addr returns the address that the gateway listens on, with the port that it got. It is empty without Config.Address.
func (g *Gateway) Addr() string { return g.addr }

// Serve serves the clients of another listener until it or the gateway is closed, and closes it. Config.TLS does not
// apply: use tls.NewListener. After Shutdown or Close it returns mq.ErrClosed.
func (g *Gateway) Serve(l net.Listener) error {
	if !g.beginServing() {
		_ = l.Close()
		return mq.ErrClosed
	}
	defer g.serving.Done()
	return g.serve(l)
}

func (g *Gateway) serve(l net.Listener) error {
	defer l.Close()
	defer context.AfterFunc(g.open, func() { _ = l.Close() })()
	err := accept(g.open, l, func(socket net.Conn) {
		if guest := g.lobby.enter(g.open, socket); guest != nil {
			g.serving.Go(func() {
				if c := g.connect(socket, guest, nil); c != nil {
					g.serving.Go(c.run) // a new goroutine has not grown its stack, which an idle client would keep
				}
			})
		}
	}, func(err error) { g.log.Warn("the MQTT gateway cannot accept a connection", "err", err) })
	if g.open.Err() != nil {
		return mq.ErrClosed
	}
	return err
}

// ServeConn serves one client, and returns when it has closed the connection. The connection counts as encrypted if it
// is a *tls.Conn, and as local if its remote address is on loopback, in memory, a pipe or a Unix socket. Any web
// page can make a browser on this machine connect to loopback, so give a WebSocket to ServeUpgraded.
func (g *Gateway) ServeConn(conn net.Conn) { g.serveConn(conn, nil) }

// ServeUpgraded is ServeConn for a connection that an HTTP request has opened, such as a WebSocket. The request tells
// the client's address and its TLS state. It is not local if it has a header of a proxy, such as X-Forwarded-For, or
// comes from a web page whose Origin is not localhost or a loopback address.
func (g *Gateway) ServeUpgraded(conn net.Conn, r *http.Request) {
	g.serveConn(conn, new(originOfRequest(r)))
}

func (g *Gateway) serveConn(socket net.Conn, from *origin) {
	if !g.beginServing() {
		_ = socket.Close()
		return
	}
	defer g.serving.Done()
	if guest := g.lobby.enter(g.open, socket); guest != nil {
		if c := g.connect(socket, guest, from); c != nil {
			c.run()
		}
	}
}

// beginServing counts the caller in g.serving, unless the gateway is shutting down.
func (g *Gateway) beginServing() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.open.Err() != nil {
		return false
	}
	g.serving.Add(1)
	return true
}

// Clients returns the clients that are connected to this gateway, sorted by id.
func (g *Gateway) Clients() (clients []ClientInfo) {
	if b, _, _ := g.backend(); b != nil {
		for _, c := range b.conns() {
			if c.connected() {
				clients = append(clients, c.info)
			}
		}
	}
	slices.SortFunc(clients, func(a, b ClientInfo) int { return cmp.Compare(a.ID, b.ID) })
	return clients
}

// Health returns nil while the gateway serves clients, mq.ErrClosed after its end, and otherwise what it waits for. It
// does not block, and tells of a topic that cannot be reached within 15 s.
func (g *Gateway) Health() error {
	b, _, err := g.backend()
	if g.open.Err() != nil {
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
	g.mu.Lock()
	g.stopServing()
	b := g.mu.backend
	g.mu.Unlock()
	if b != nil {
		b.drain(&packet.Error{Code: packet.ServerShuttingDown, Text: "the gateway is shutting down"})
	}
	g.serving.Wait()
	if b != nil {
		ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
		defer cancel()
		_ = b.producer.Flush(ctx) // what remains was never acknowledged
	}
	g.cancel()
	<-g.supervised
	g.stopLog()
	g.hooks.stopLog()
}

// Close ends the gateway without saving anything. Other gateways, or the next one, send its clients' wills, and those
// clients may get messages of QoS 1 again. It is idempotent. If a hook has not returned after 3 s, Close leaves that
// client's goroutines behind and returns an error. So a hook must not call it.
func (g *Gateway) Close() error {
	g.cancel()
	return g.Shutdown(context.Background())
}
