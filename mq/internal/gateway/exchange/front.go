package exchange

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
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
	// incomplete is the sum of the bytes of all Intakes.
	incomplete atomic.Int64
}

// smallIntake is how much a connection may always have of incomplete messages, so that large ones stop no small one.
const smallIntake = 128 << 10

// An Intake counts the memory of a connection's incomplete messages. It is not safe for concurrent use.
type Intake struct {
	Front *Front
	Bytes int
}

// Reserve counts bytes. It fails if the gateway's connections then have too many, and counts them all the same.
func (in *Intake) Reserve(bytes int) error {
	cfg := &in.Front.Broker.cfg
	in.Bytes += bytes
	most := max(cfg.MemoryBytesMax, 2*cfg.MessageBytesMax+amqpfield.SizeMax)
	if in.Front.incomplete.Add(int64(bytes)) > int64(most) && in.Bytes > smallIntake {
		return Refuse(ResourceError, "the incomplete messages of all connections exceed the gateway's MemoryBytesMax")
	}
	return nil
}

// Release frees bytes that Reserve has counted.
func (in *Intake) Release(bytes int) {
	in.Bytes -= bytes
	in.Front.incomplete.Add(-int64(bytes))
}

// Start listens and connects, and returns when the cluster serves or after 3 s. cfg and the endpoint must have passed
// their checks. The endpoint has HasLogins set, which only the brokers can deny. admit is as for gateway.NewServer.
func (f *Front) Start(ctx context.Context, cfg Config, endpoint gateway.Endpoint, admit func(*gateway.Guest) (run func())) error {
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
