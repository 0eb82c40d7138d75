package exchange

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// DrainTimeout is how long the connections of a gateway that shuts down may wait for the cluster. They then get twice
// gateway.FarewellTimeout to tell their clients.
const DrainTimeout = 5 * time.Second

// A Shell is all of a gateway but its wire protocol: the listener, the Broker, the rules of admission, and the start
// and the end. Start sets the fields before the first client is admitted. The other methods are safe for concurrent
// use.
type Shell struct {
	Settings Settings
	Addr     string // empty without a listener
	Log      *slog.Logger
	Server   *gateway.Server // when it is no longer open, the connections must finish their work and end
	Broker   *Broker
	// When Context ends, the connections must close their sockets at once.
	Context context.Context

	cancel  context.CancelFunc
	stopLog func()
}

// Start listens and connects, and returns when the cluster serves or after 3 s. admit gets each new connection. It
// returns the function that serves the client, or nil if it has closed the connection.
func (s *Shell) Start(ctx context.Context, cfg Settings, admit func(*gateway.PendingConn) (run func())) error {
	endpoint := cfg.endpoint()
	l, err := endpoint.Listen(ctx)
	if err != nil {
		return err
	}

	s.Log, s.stopLog = loglimit.Wrap(cfg.Logger)
	s.Context, s.cancel = context.WithCancel(context.Background())
	s.Addr, cfg.gatewayName = gateway.Names(l)
	cfg.Logger = s.Log
	s.Settings = cfg
	s.Broker = New(cfg)
	s.Server = gateway.NewServer(s.Context, cfg.protocol, s.Log, s.Broker.limits, admit)
	s.Server.Start(l)
	if err := s.Broker.AwaitStart(ctx); err != nil {
		return errors.Join(s.Wrap(err), ctx.Err(), s.Close())
	}

	// Only now is it known whether the Kafka brokers check passwords. If not, the listener's settings must be
	// acceptable without logins.
	if has, known := s.Broker.HasLogins(); known && !has {
		endpoint.HasLogins = false
		if err := endpoint.Check(); err != nil {
			return errors.Join(err, s.Close())
		}
	}
	return nil
}

// Wrap puts the name of the gateway's package before an error, unless the error is nil.
func (s *Shell) Wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", s.Settings.packageName(), err)
}

// Origin returns where a new connection comes from. It logs and counts a TLS handshake that fails.
func (s *Shell) Origin(pending *gateway.PendingConn) (gateway.Origin, error) {
	from, err := pending.Origin()
	if gateway.IsRefusedTLS(err) {
		s.Broker.refusedLogins.Add(1)
		s.Log.Warn("the TLS handshake of a client of the "+s.Settings.protocol+" gateway has failed", "address", from.Address, "err", err,
			"cure", "check that the client uses TLS, and that each side trusts the other's certificate")
	}
	return from, err
}

// Login is like Broker.Login, but first refuses an insecure client on another machine.
func (s *Shell) Login(ctx context.Context, from gateway.Origin, who Credentials) (*Connection, error) {
	if !s.Settings.endpoint().Admits(from) {
		s.Broker.refusedLogins.Add(1)
		return nil, Refuse(AccessRefused, "a client on another machine needs TLS and a login, unless the gateway has AllowInsecure")
	}
	who.NeedsLogin = (!from.Local || s.Settings.hasSecret) && !s.Settings.AllowInsecure
	who.TransportBytes = from.TransportBytes()
	return s.Broker.Login(ctx, who)
}

// ConnectedClient has the fields of a gateway's exported ClientInfo.
type ConnectedClient = struct {
	ID, Name, User, VirtualHost, Address string
	Since                                time.Time
}

// Clients returns the clients of a gateway as its own type, the oldest first.
func Clients[Info ~ConnectedClient](s *Shell) (clients []Info) {
	for _, c := range s.Broker.Clients() {
		clients = append(clients, Info{ID: c.ID, Name: c.Name, User: c.User, VirtualHost: c.VirtualHost, Address: c.Address, Since: c.Since})
	}
	return clients
}

// Health is that of the listener and the Broker, or mq.ErrClosed once Shutdown or Close has begun.
func (s *Shell) Health() error {
	err := cmp.Or(s.Server.ListenerFault(), s.Broker.Health())
	if s.Server.Open().Err() != nil {
		err = mq.ErrClosed
	}
	return s.Wrap(err)
}

// MetricsHandler serves the metrics of the Broker, and then those of the protocol.
func (s *Shell) MetricsHandler(ofProtocol func() []gateway.Metric) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		gateway.WriteMetrics(w, "vivarium_"+s.Settings.packageName()+"_", append(s.Broker.Metrics(), ofProtocol()...))
	})
}

// Shutdown stops the server, and waits for the connections to end. When their time is up or ctx ends, it goes on as
// Close does. It returns ctx's error, and is idempotent.
func (s *Shell) Shutdown(ctx context.Context) error {
	defer context.AfterFunc(ctx, s.cancel)()
	defer time.AfterFunc(DrainTimeout+2*gateway.FarewellTimeout, s.cancel).Stop()
	s.Server.Stop()
	s.Server.Wait()
	s.cancel()
	s.Broker.Close()
	s.stopLog()
	return ctx.Err()
}

// Close ends the Context, and waits for all goroutines. It is idempotent.
func (s *Shell) Close() error {
	s.cancel()
	return s.Shutdown(context.Background())
}
