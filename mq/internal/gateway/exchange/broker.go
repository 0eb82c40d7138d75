package exchange

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// stepTimeout bounds an attempt of the background work.
	stepTimeout = 10 * time.Second
	// requestTimeout bounds a client's request. It outlasts the session of a dead gateway that holds a lock.
	requestTimeout = time.Minute
	// checkPeriod is how often a gateway checks the brokers, and how long it caches their authorization results.
	checkPeriod = 5 * time.Second
	// outageMax is how long a gateway keeps its clients while no broker responds. Another gateway may serve them.
	outageMax = 30 * time.Second
)

// Broker is one gateway's view of the exchanges, queues and bindings, together with its clients. It is not a Kafka
// broker; "the brokers" are those of the cluster. The state is in a backend, which lives for one ZooKeeper session and
// is then replaced. All methods are safe for concurrent use.
type Broker struct {
	cfg      Settings
	ctx      context.Context
	cancel   context.CancelFunc
	backends *gateway.Supervisor[*backend]
	limits   *gateway.LimitLog
	imported bool // a backend has applied Config.Definitions, RabbitMQ's definitions.json
	counters
}

// counters are the totals that Broker.Metrics describes. They outlast a backend.
type counters struct {
	connections, refusedLogins, published, refused, unroutable atomic.Int64
	delivered, acknowledged, requeued, deadLettered, dropped   atomic.Int64
	delayed, postponed                                         atomic.Int64
}

// New returns a broker that connects to its cluster in the background.
func New(cfg Settings) *Broker {
	br := &Broker{cfg: cfg, limits: gateway.NewLimitLog(cfg.protocol, cfg.Logger)}
	br.cfg.VirtualHosts = append([]string{"/"}, cfg.VirtualHosts...)
	br.ctx, br.cancel = context.WithCancel(context.Background())
	br.backends = gateway.NewSupervisor(cfg.protocol, cfg.Logger, br.newBackend)
	br.backends.Start(br.ctx)
	return br
}

// AwaitStart waits up to 3 s for the cluster. It returns an error only if the start must fail.
func (br *Broker) AwaitStart(ctx context.Context) error { return br.backends.AwaitStart(ctx) }

// Close ends the connections without waiting for the cluster, and returns when the broker's goroutines have ended.
func (br *Broker) Close() {
	br.cancel()
	br.backends.Wait()
}

// HasLogins reports whether the brokers check passwords, which is known while the gateway is connected.
func (br *Broker) HasLogins() (has, known bool) {
	b, _ := br.backends.Current()
	return b != nil && b.auth.takesPasswords(), b != nil
}

// Health returns nil while the broker serves clients, and otherwise what it waits for. It does not block.
func (br *Broker) Health() error {
	b, err := br.backends.Current()
	switch {
	case br.ctx.Err() != nil:
		return mq.ErrClosed
	case err != nil:
		return err
	case b.ctx.Err() != nil:
		return context.Cause(b.ctx)
	case b.znodes.Client.State() != zk.StateConnected:
		return errors.New("the connection to ZooKeeper is lost")
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.brokersErr
}

// Clients returns this gateway's open connections, the oldest first.
func (br *Broker) Clients() (clients []ClientInfo) {
	b, _ := br.backends.Current()
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.conns {
		if c.info.VirtualHost != "" { // empty until Connection.Open
			clients = append(clients, c.info)
		}
	}
	slices.SortFunc(clients, func(a, b ClientInfo) int { return cmp.Or(a.Since.Compare(b.Since), strings.Compare(a.ID, b.ID)) })
	return clients
}

// Queue returns the configuration with which an mq.Queue shares a declared queue's messages.
func (br *Broker) Queue(ctx context.Context, vhost, name string) (mq.QueueConfig, error) {
	b, err := br.backends.Await(ctx)
	if err != nil {
		return mq.QueueConfig{}, err
	}
	if err := b.catalog.sync(ctx); err != nil {
		return mq.QueueConfig{}, err
	}
	switch q := b.catalog.queue(vhost, name); {
	case q == nil:
		return mq.QueueConfig{}, notFound("queue", name, vhost)
	case q.exclusive():
		return mq.QueueConfig{}, Refuse(ResourceLocked, "%s is exclusive, and has no topic", q)
	default:
		return q.config(), nil
	}
}

// Metrics returns the metrics that the gateways for AMQP and STOMP have in common.
func (br *Broker) Metrics() []gateway.Metric {
	var up, clients, consumers, queues, exchanges, bindings, unacknowledged int
	budget := br.newBudget() // an empty one, in case there is no backend
	if br.Health() == nil {
		up = 1
	}

	if b, _ := br.backends.Current(); b != nil {
		b.mu.Lock()
		clients = len(b.conns)
		budget = b.budget
		queues = len(b.catalog.table.Queues)
		exchanges = len(b.catalog.entries[topology.ExchangesDir])
		bindings = len(b.catalog.entries[topology.BindingsDir])
		for c := range b.conns {
			for ch := range c.channels {
				consumers += len(ch.consumers)
				unacknowledged += len(ch.unacked)
			}
		}
		b.mu.Unlock()
	}
	return slices.Concat(budget.Metrics(), br.limits.Metrics(), []gateway.Metric{
		gateway.Gauge("up", int64(up), "1 while the gateway is healthy."),
		gateway.Gauge("clients", int64(clients), "Connected clients."),
		gateway.Gauge("consumers", int64(consumers), "Consumers of connected clients."),
		gateway.Gauge("unacknowledged_messages", int64(unacknowledged), "Deliveries that await a client's verdict."),
		gateway.Gauge("queues", int64(queues), "Queues of all gateways."),
		gateway.Gauge("exchanges", int64(exchanges), "Declared exchanges of all gateways."),
		gateway.Gauge("bindings", int64(bindings), "Bindings of all gateways."),
		gateway.Counter("connections_total", br.connections.Load(), "Accepted logins."),
		gateway.Counter("connections_refused_total", br.refusedLogins.Load(), "Refused logins."),
		gateway.Counter("published_total", br.published.Load(), "Publications that reached all their queues."),
		gateway.Counter("publications_refused_total", br.refused.Load(), "Publications that a queue refused, or that failed."),
		gateway.Counter("unroutable_total", br.unroutable.Load(), "Publications that matched no queue."),
		gateway.Counter("delivered_total", br.delivered.Load(), "Messages sent to clients."),
		gateway.Counter("acknowledged_total", br.acknowledged.Load(), "Deliveries that clients acknowledged."),
		gateway.Counter("requeued_total", br.requeued.Load(), "Deliveries that went back to their queues."),
		gateway.Counter("dead_lettered_total", br.deadLettered.Load(), "Dead letters routed to a queue."),
		gateway.Counter("delayed_total", br.delayed.Load(), "Messages that a delayed exchange has stored."),
		gateway.Counter("letters_postponed_total", br.postponed.Load(), "Times that a dead letter or a delayed message was stored for another attempt."),
		gateway.Counter("dropped_total", br.dropped.Load(), "Messages that this gateway dead-lettered, and that no queue took."),
	})
}

// newBudget returns an empty memory budget. Unless MemoryBytesMax is set, it grows with the connections and
// declarations, so that these leave no less space for messages.
func (br *Broker) newBudget() *gateway.Budget {
	budget := gateway.NewBudget(br.cfg.budgetBytes(), br.cfg.UserMemoryBytesMax, br.limits)
	return budget.Growing(br.cfg.growth.connectionBytes + br.cfg.growth.catalogBytes)
}
