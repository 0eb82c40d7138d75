package exchange

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// DrainTimeout is how long the connections of a gateway that shuts down may wait for the cluster. They have two
// gateway.FarewellTimeouts more to tell their clients.
const DrainTimeout = 5 * time.Second

// A Front starts and ends a gateway: its listener, its server and its Broker. Start sets the fields before the first
// client is admitted. The other methods are safe for concurrent use.
type Front struct {
	Addr   string // empty without a listener
	Log    *slog.Logger
	Server *gateway.Server // when it is no longer open, the connections must finish their work and end
	Broker *Broker
	// When Context ends, the connections must close their sockets at once.
	Context context.Context

	pkg     string
	cancel  context.CancelFunc
	stopLog func()
}

// Start listens and connects, and returns when the cluster serves or after 3 s. cfg and the endpoint must have passed
// their checks. The caller sets endpoint.HasLogins, and Start checks the endpoint again if the brokers turn out to have
// no logins. admit is as for gateway.NewServer.
func (f *Front) Start(ctx context.Context, cfg Config, endpoint gateway.Endpoint, admit func(*gateway.PendingConn) (run func())) error {
	l, err := endpoint.Listen(ctx)
	if err != nil {
		return err
	}

	f.pkg = endpoint.Package
	f.Log, f.stopLog = loglimit.Wrap(cfg.Logger)
	f.Context, f.cancel = context.WithCancel(context.Background())
	f.Addr, cfg.Gateway = gateway.Names(l)
	cfg.Logger = f.Log
	f.Broker = New(cfg)
	f.Server = gateway.NewServer(f.Context, cfg.Protocol, f.Log, admit)
	f.Server.Start(l)
	if err := f.Broker.AwaitStart(ctx); err != nil {
		return errors.Join(fmt.Errorf("%s: %w", f.pkg, err), ctx.Err(), f.Close())
	}

	if has, known := f.Broker.HasLogins(); known && !has {
		endpoint.HasLogins = false
		if err := endpoint.Check(); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return nil
}

// Health is that of the Broker, or mq.ErrClosed once Shutdown or Close has begun.
func (f *Front) Health() error {
	err := f.Broker.Health()
	if f.Server.Open().Err() != nil {
		err = mq.ErrClosed
	}
	if err != nil {
		return fmt.Errorf("%s: %w", f.pkg, err)
	}
	return nil
}

// Shutdown stops the server, and waits for the connections to end. When their time is up or ctx ends, it goes on as
// Close does. It returns ctx's error, and is idempotent.
func (f *Front) Shutdown(ctx context.Context) error {
	defer context.AfterFunc(ctx, f.cancel)()
	defer time.AfterFunc(DrainTimeout+2*gateway.FarewellTimeout, f.cancel).Stop()
	f.Server.Stop()
	f.Server.Wait()
	f.cancel()
	f.Broker.Close()
	f.stopLog()
	return ctx.Err()
}

// Close ends the Context, and waits for all goroutines. It is idempotent.
func (f *Front) Close() error {
	f.cancel()
	return f.Shutdown(context.Background())
}
