package exchange

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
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

// Broker is what one gateway knows of the model. All methods are safe for concurrent use.
type Broker struct {
	cfg      Settings
	ctx      context.Context
	cancel   context.CancelFunc
	backends *gateway.Supervisor[*backend]
	limits   *gateway.LimitLog
	imported bool // a backend has applied the definitions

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
	return b != nil && len(b.logins.Load().mechanisms) > 0, b != nil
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
	return b.mu.brokersErr
}

// Clients returns this gateway's open connections, the oldest first.
func (br *Broker) Clients() (clients []ClientInfo) {
	b, _ := br.backends.Current()
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.mu.conns {
		if c.info.VirtualHost != "" {
			clients = append(clients, c.info)
		}
	}
	slices.SortFunc(clients, func(a, b ClientInfo) int { return cmp.Or(a.Since.Compare(b.Since), strings.Compare(a.ID, b.ID)) })
	return clients
}

// Queue returns the configuration with which an mq.Queue shares a declared queue's messages.
func (br *Broker) Queue(ctx context.Context, vhost, name string) (mq.QueueConfig, error) {
	b, err := br.backends.Await(ctx)
	if err == nil {
		err = b.sync(ctx)
	}
	if err != nil {
		return mq.QueueConfig{}, err
	}
	switch q := b.queue(vhost, name); {
	case q == nil:
		return mq.QueueConfig{}, notFound("queue", name, vhost)
	case q.exclusive():
		return mq.QueueConfig{}, Refuse(ResourceLocked, "%s is exclusive, and has no topic", q)
	default:
		return q.config(), nil
	}
}

// Metrics returns the model's metrics.
func (br *Broker) Metrics() []gateway.Metric {
	var up, clients, consumers, queues, exchanges, bindings, unacknowledged int
	budget := br.newBudget()
	if br.Health() == nil {
		up = 1
	}

	if b, _ := br.backends.Current(); b != nil {
		b.mu.Lock()
		clients = len(b.mu.conns)
		budget = b.budget
		queues = len(b.mu.table.Queues)
		exchanges = len(b.mu.znodes[topology.ExchangesDir])
		bindings = len(b.mu.znodes[topology.BindingsDir])
		for c := range b.mu.conns {
			for ch := range c.channels {
				consumers = consumers + len(ch.consumers)
				unacknowledged = unacknowledged + len(ch.unacked)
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
		gateway.Counter("dropped_total", br.dropped.Load(), "Messages that this gateway gave up, and that no queue took as dead letters."),
	})
}

func (br *Broker) newBudget() *gateway.Budget {
	budget := gateway.NewBudget(br.cfg.budgetBytes(), br.cfg.UserMemoryBytesMax, br.limits)
	return budget.Growing(br.cfg.growth.connectionBytes + br.cfg.growth.catalogBytes)
}

// backend is all that a broker has for the life of one ZooKeeper session.
type backend struct {
	br     *Broker
	cfg    *Settings
	log    *slog.Logger
	id     string
	ctx    context.Context
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup

	znodes    gateway.Znodes
	own       *user // the gateway itself
	logins    atomic.Pointer[logins]
	events    events
	peers     peers
	delays    delayWriter
	budget    *gateway.Budget
	fetches   *gateway.Fetches
	sweepWake chan struct{} // see sweepSoon

	// mu also guards the mutable fields of connections, channels, consumers, users, queues and sources.
	mu struct {
		sync.Mutex
		catalog
		catalogMemory catalogMemory

		closed          bool
		brokersErr      error // the result of the last check of the brokers
		conns           map[*Connection]struct{}
		users           map[userKey]*user
		usages          map[string]*usage // by the user's name
		rights          map[rightsKey]rights
		quotas          []mq.Quota
		sources         map[*source]struct{} // those with a receiver
		letters         []*letter
		uncheckedTopics map[string]*queue // see checkTopicLocked
		authorizer      authorizerCheck
		// letterBytes has the size of the letter writers' batches under way, by virtual host.
		letterBytes map[string]int
		// routing is set while routeLetters runs. readsLetters and readsDelayed are set once the gateway reads
		// lettersTopic and delayedTopic.
		routing, readsLetters, readsDelayed bool
		countsSlowly                        bool // see noteSlowCount
	}
}

func (br *Broker) newBackend() *backend {
	b := &backend{br: br, cfg: &br.cfg, log: br.cfg.Logger, id: rand.Text()}
	b.ctx, b.cancel = context.WithCancelCause(br.ctx)
	b.events.wake = make(chan struct{}, 1)
	b.sweepWake = make(chan struct{}, 1)
	b.peers.links, b.peers.inboxes, b.peers.suspects = map[string]*link{}, map[string]*inbox{}, map[string]bool{}
	b.mu.catalog = newCatalog(br.cfg.VirtualHosts)
	b.mu.conns, b.mu.users, b.mu.rights, b.mu.sources = map[*Connection]struct{}{}, map[userKey]*user{}, map[rightsKey]rights{}, map[*source]struct{}{}
	b.mu.letterBytes = map[string]int{}
	b.mu.table.OnSlowSelector = func(slow *topology.Binding) {
		br.limits.Reached("steps of selectors", topology.SelectorSteps, slow.Principal, "vhost", slow.VirtualHost, "queue", slow.Destination)
	}
	b.budget = br.newBudget()
	b.fetches = gateway.NewFetches(br.limits)
	b.mu.catalogMemory = catalogMemory{
		budget: b.budget, limits: br.limits, userBytes: map[string]int{},
		bytesMax: max(br.cfg.budgetBytes()/2, br.cfg.growth.catalogBytes), userBytesMax: br.cfg.UserMemoryBytesMax / 2,
	}
	b.mu.usages = map[string]*usage{}
	return b
}

// Open implements gateway.Backend.
func (b *backend) Open() error {
	ctx, cancel := context.WithTimeout(b.ctx, 3*stepTimeout)
	defer cancel()
	client, err := b.cfg.cluster().ConnectZookeeper(ctx)
	if err != nil {
		return err
	}

	b.znodes.Client = client
	b.znodes.Root = "/" + b.cfg.Name
	b.znodes.Wanted = b.cfg.ACL
	b.wg.Go(func() { b.cancel(gateway.WatchSession(b.ctx, client)) })
	if b.own, err = b.connect(ctx, "", b.cfg.Kafka); err != nil {
		return err
	}
	if b.delays.producer, err = newProducer(b.own.kafka); err != nil {
		return err
	}
	if err := b.znodes.Prepare(ctx, b.own.kafka, append([]string{topology.ConnectionsDir, topology.LocksDir, topology.PasswordsDir}, catalogDirs...)...); err != nil {
		return err
	}
	if err := b.findLogins(ctx); err != nil {
		return err
	}
	if err := b.protectTopics(); err != nil {
		return err
	}
	if err := b.openCatalog(ctx); err != nil {
		return err
	}

	b.checkDelayedTopic(ctx)
	b.wg.Go(b.sweep)
	b.wg.Go(b.watchPasswords)
	b.wg.Go(b.watchBrokers)
	if b.cfg.defined != nil && !b.br.imported {
		if err := b.importDefinitions(b.cfg.defined); err != nil {
			return fmt.Errorf("Config.Definitions: %w", err)
		}
		b.br.imported = true
	}
	b.wg.Go(func() { b.znodes.Guard(b.ctx, b.cfg.protocol, b.log, b.cancel) })
	return nil
}

// Context implements gateway.Backend.
func (b *backend) Context() context.Context { return b.ctx }

// Close implements gateway.Backend.
func (b *backend) Close() {
	b.cancel(mq.ErrClosed)
	b.mu.Lock()
	b.mu.closed = true
	for c := range b.mu.conns {
		for ch := range c.channels {
			ch.stopLocked() // so that the deliveries count
		}
	}

	for _, q := range b.mu.queues {
		q.endLocked()
	}
	users := slices.Collect(maps.Values(b.mu.users))
	b.mu.Unlock()

	var closing sync.WaitGroup
	for _, u := range append(users, b.own) {
		if u != nil {
			closing.Go(func() { _ = u.kafka.Close() }) // what its producer still has was never confirmed
		}
	}
	closing.Wait()
	if b.znodes.Client != nil {
		_ = b.znodes.Client.Close() // otherwise the session expires
	}
}

// Wait implements gateway.Backend.
func (b *backend) Wait() { b.wg.Wait() }

// goLocked runs fn on a goroutine of the backend, unless that is closed.
func (b *backend) goLocked(fn func()) {
	if !b.mu.closed {
		b.wg.Go(fn)
	}
}

// warnOfCluster is warn for a failed request to the cluster. It adds the cure.
func (b *backend) warnOfCluster(what string, err error, args ...any) {
	b.warn(what, err, append(args, "cure", gateway.Cure(err))...)
}

// warn logs a failure of the background work, unless the backend's end has caused it.
func (b *backend) warn(what string, err error, args ...any) {
	if err != nil && b.ctx.Err() == nil {
		b.log.Warn("the "+b.cfg.protocol+" gateway "+what, append(args, "err", err)...)
	}
}

// watchBrokers follows the brokers' settings, and ends the backend when they are out of reach.
func (b *backend) watchBrokers() {
	failedBefore := false // one failed check is no outage: the process may have stood still during it
	for reached := time.Now(); retry.Sleep(b.ctx, checkPeriod) == nil; {
		ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
		brokersErr := b.findLogins(ctx)
		if brokersErr == nil {
			brokersErr = b.checkRelay()
		}
		b.mu.Lock()
		b.mu.brokersErr = brokersErr
		readsLetters := b.mu.readsLetters
		b.mu.Unlock()
		switch {
		case brokersErr == nil:
			reached = time.Now()
			b.loadQuotas(ctx)
			b.checkDelayedTopic(ctx)
			if readsLetters {
				b.warnOfCluster("cannot set up the topic of the dead letters", b.ensureLetters(ctx))
			}
			b.warnOfCluster("cannot add replicas to its topics", gateway.Ignore(b.znodes.WidenTopics(ctx, b.own.kafka), mq.ErrClusterAuthorizationFailed))
		case errors.Is(brokersErr, mq.ErrClosed), failedBefore && time.Since(reached) >= outageMax:
			b.cancel(fmt.Errorf("the brokers do not respond: %w", brokersErr))
		}
		failedBefore = brokersErr != nil
		cancel()
	}
}

func notFound(kind, name, vhost string) *Error {
	return Refuse(NotFound, "no %s", describe(kind, name, vhost))
}

func describe(kind, name, vhost string) string {
	return fmt.Sprintf("%s '%s' in vhost '%s'", kind, name, vhost)
}
