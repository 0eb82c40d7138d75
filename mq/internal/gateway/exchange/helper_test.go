//go:build integration

package exchange_test

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

var verbose = flag.Bool("exchange.log", false, "print what the gateways log")

// sessionTimeout is that of the gateways in ZooKeeper.
const sessionTimeout = 3 * time.Second

// stage is a cluster in a bubble.
type stage struct {
	*testing.T
	ctx            context.Context
	cluster        *mqtest.Cluster
	kafka          *mq.Client
	seeds, servers []string
	gateways       int
}

func withStage(t *testing.T, nodes int, fn func(s *stage)) {
	withCluster(t, mq.ClusterConfig{Brokers: nodes, Servers: nodes}, fn)
}

func withCluster(t *testing.T, cfg mq.ClusterConfig, fn func(s *stage)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
		c := mqtest.Start(t, cfg)
		fn(&stage{T: t, ctx: ctx, cluster: c, kafka: c.Connect(), seeds: c.Addrs(), servers: c.Ensemble().Addrs()})
	})
}

// skipIfShort is for the tests that are slow under the race detector.
func skipIfShort(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves megabytes, or runs for long")
	}
}

// pass lets the bubble's time pass.
func (s *stage) pass(d time.Duration) {
	synctest.Sleep(d)
}

// eventually waits for a condition, two minutes at most.
func (s *stage) eventually(what string, holds func() bool) {
	s.Helper()
	testwait.Within(s, 2*time.Minute, what, holds)
}

// awaitZnodes waits until the directories under the root have n znodes together.
func (s *stage) awaitZnodes(n int, dirs ...string) {
	s.Helper()
	client, err := s.cluster.Ensemble().Connect(s.ctx)
	require.NoError(s, err)
	defer client.Close()
	s.eventually(fmt.Sprintf("%v have %d znodes", dirs, n), func() bool {
		found := 0
		for _, dir := range dirs {
			names, _, err := client.Children(s.ctx, "/amqp/"+dir)
			require.NoError(s, err)
			found += len(names)
		}
		return found == n
	})
}

// gateway is a broker on a host of its own.
type gateway struct {
	*exchange.Broker
	s    *stage
	host string
}

func (s *stage) start() *gateway { return s.startWith(exchange.Config{}) }

func (s *stage) startWith(cfg exchange.Config) *gateway {
	g := s.launch(cfg)
	require.NoError(s, g.AwaitStart(s.ctx))
	return g
}

// launch is startWith that does not wait.
func (s *stage) launch(cfg exchange.Config) *gateway {
	s.gateways++
	host := fmt.Sprint("gw-", s.gateways)
	network := s.cluster.Network.Host(host)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Kafka.Seeds, cfg.Kafka.Network, cfg.Kafka.Logger = s.seeds, network, cfg.Logger
	cfg.Zookeeper.Servers, cfg.Zookeeper.Network, cfg.Zookeeper.SessionTimeout = s.servers, network, cmp.Or(cfg.Zookeeper.SessionTimeout, sessionTimeout)
	if *verbose {
		cfg.Logger = slog.New(slog.NewTextHandler(s.Output(), nil)).With("host", host)
	}
	settings, err := cfg.Check("AMQP")
	require.NoError(s, err)
	br := exchange.New(settings)
	s.Cleanup(br.Close)
	return &gateway{br, s, host}
}

// cut keeps the gateway from its cluster until the result is called.
func (g *gateway) cut() (mend func()) {
	var hosts []string
	for id := range g.s.seeds {
		hosts = append(hosts, fmt.Sprint("mq-", id+1), fmt.Sprint("zk-", id+1))
	}
	g.s.cluster.Network.Isolate(g.host, hosts...)
	return func() {
		for _, host := range hosts {
			g.s.cluster.Network.Reset(g.host, host)
			g.s.cluster.Network.Join(g.host, host)
		}
	}
}

// kill ends the gateway without a word to the cluster.
func (g *gateway) kill() {
	defer g.cut()()
	g.Close()
}

// client is a channel, and its handler.
type client struct {
	*exchange.Channel
	s    *stage
	conn *exchange.Connection

	mu         sync.Mutex
	deliveries []exchange.Delivery
	returns    []*exchange.Message
	outcomes   []bool // by the number of the publication
	cancelled  []string
	failure    *exchange.Error
	full       bool // Deliver asks for no more
}

// connect returns a channel with confirms, on a new connection.
func (g *gateway) connect() *client { return g.connectAs("guest", "/") }

func (g *gateway) connectAs(user, vhost string) *client {
	g.s.Helper()
	conn, err := g.Login(g.s.ctx, exchange.Credentials{User: user, Password: user + "-secret"})
	require.NoError(g.s, err)
	require.NoError(g.s, conn.Open(g.s.ctx, vhost, "test", ""))
	return (&client{s: g.s, conn: conn}).another()
}

// another returns a new channel with confirms on the same connection.
func (c *client) another() *client {
	next := c.plain()
	require.NoError(c.s, next.SelectConfirms())
	return next
}

func (c *client) plain() *client {
	next := &client{s: c.s, conn: c.conn}
	next.Channel = c.conn.Channel(next)
	return next
}

func (c *client) with(fn func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fn()
}

func (c *client) Deliver(d exchange.Delivery) (more bool) {
	c.with(func() { c.deliveries, more = append(c.deliveries, d), !c.full })
	return more
}

func (c *client) Return(m *exchange.Message) { c.with(func() { c.returns = append(c.returns, m) }) }
func (c *client) Cancel(tag string)          { c.with(func() { c.cancelled = append(c.cancelled, tag) }) }
func (c *client) Fail(e *exchange.Error)     { c.with(func() { c.failure = e }) }

func (c *client) Confirm(number uint64, multiple, ok bool) {
	c.with(func() {
		if n := int(number) - len(c.outcomes); n < 1 || multiple != (n > 1) {
			c.s.Errorf("confirm %d (multiple %v) after %d", number, multiple, len(c.outcomes))
		}
		for len(c.outcomes) < int(number) {
			c.outcomes = append(c.outcomes, ok)
		}
	})
}

// table makes a table of names and values.
func table(pairs ...any) (t amqpfield.Table) {
	for i := 0; i < len(pairs); i += 2 {
		var v amqpfield.Value
		switch x := pairs[i+1].(type) {
		case int:
			v = amqpfield.Int(int64(x))
		case string:
			v = amqpfield.String(x)
		case bool:
			v = amqpfield.Bool(x)
		case amqpfield.Value:
			v = x
		}
		t = append(t, amqpfield.Entry{Name: pairs[i].(string), Value: v})
	}
	return t
}

func (c *client) declareAs(spec exchange.QueueSpec) string {
	c.s.Helper()
	status, err := c.DeclareQueue(c.s.ctx, spec)
	require.NoError(c.s, err)
	return status.Name
}

// declare declares a durable queue.
func (c *client) declare(name string, arguments ...any) {
	c.s.Helper()
	c.declareAs(exchange.QueueSpec{Name: name, Durable: true, Arguments: table(arguments...)})
}

func (c *client) exchange(name, kind string, arguments ...any) {
	c.s.Helper()
	require.NoError(c.s, c.DeclareExchange(c.s.ctx, exchange.ExchangeSpec{Name: name, Type: kind, Arguments: table(arguments...)}))
}

func (c *client) bind(source, queue, key string, arguments ...any) {
	c.s.Helper()
	require.NoError(c.s, c.Bind(c.s.ctx, exchange.BindingSpec{Source: source, Destination: queue, Key: key, Arguments: table(arguments...)}))
}

func (c *client) status(name string) exchange.QueueStatus {
	c.s.Helper()
	status, err := c.DeclareQueue(c.s.ctx, exchange.QueueSpec{Name: name, Passive: true})
	require.NoError(c.s, err)
	return status
}

func (c *client) exists(name string) bool {
	_, err := c.DeclareQueue(c.s.ctx, exchange.QueueSpec{Name: name, Passive: true})
	return err == nil || exchange.AsError(err).Code != exchange.NotFound
}

// publish publishes mandatory messages, and returns their confirms.
func (c *client) publish(messages ...*exchange.Message) (outcomes []bool) {
	c.s.Helper()
	for _, m := range messages {
		require.NoError(c.s, c.Publish(c.s.ctx, m, true))
	}
	require.NoError(c.s, c.Flush(c.s.ctx))
	c.with(func() { outcomes = append(outcomes, c.outcomes[max(len(c.outcomes)-len(messages), 0):]...) })
	return outcomes
}

func messages(exchangeName, key string, bodies ...string) (all []*exchange.Message) {
	for _, body := range bodies {
		all = append(all, &exchange.Message{Exchange: exchangeName, RoutingKey: key, Body: []byte(body)})
	}
	return all
}

// send publishes to a queue, and expects confirms.
func (c *client) send(queue string, bodies ...string) {
	c.s.Helper()
	require.NotContains(c.s, c.publish(messages("", queue, bodies...)...), false)
}

func (c *client) consumeAs(spec exchange.ConsumerSpec) (tag string) {
	c.s.Helper()
	require.NoError(c.s, c.Consume(c.s.ctx, spec, func(t string) { tag = t }))
	return tag
}

func (c *client) consume(queue string) string {
	c.s.Helper()
	return c.consumeAs(exchange.ConsumerSpec{Queue: queue})
}

// arrived takes the deliveries so far.
func (c *client) arrived() (all []exchange.Delivery) {
	c.with(func() { all, c.deliveries = c.deliveries, nil })
	return all
}

// expect waits for as many deliveries as there are bodies, and compares them.
func (c *client) expect(bodies ...string) (all []exchange.Delivery) {
	c.s.Helper()
	c.s.eventually(fmt.Sprint(bodies, " arrive"), func() bool {
		all = append(all, c.arrived()...)
		return len(all) >= len(bodies)
	})
	require.Equal(c.s, bodies, bodiesOf(all))
	return all
}

// expectNothing checks that no delivery comes for a second.
func (c *client) expectNothing() {
	c.s.Helper()
	time.Sleep(time.Second)
	require.Empty(c.s, bodiesOf(c.arrived()))
}

func bodiesOf(all []exchange.Delivery) (bodies []string) {
	for _, d := range all {
		bodies = append(bodies, string(d.Body))
	}
	return bodies
}

// get returns the next message, or nil.
func (c *client) get(queue string, noAck bool) (got *exchange.Delivery) {
	c.s.Helper()
	found, err := c.Get(c.s.ctx, queue, noAck, func(d exchange.Delivery, _ int) { got = &d })
	require.NoError(c.s, err)
	require.Equal(c.s, got != nil, found)
	return got
}

// drain gets all ready messages.
func (c *client) drain(queue string) (bodies []string) {
	c.s.Helper()
	for d := c.get(queue, true); d != nil; d = c.get(queue, true) {
		bodies = append(bodies, string(d.Body))
	}
	return bodies
}

func (s *stage) refused(code exchange.Code, text string, err error) {
	s.Helper()
	require.ErrorContains(s, err, text)
	require.Equal(s, code, err.(*exchange.Error).Code, err)
}

// kind declares the queues of a test that runs for both kinds.
type kind struct {
	*client
	exclusive bool
}

func (k kind) declare(name string, arguments ...any) {
	k.s.Helper()
	k.declareAs(exchange.QueueSpec{Name: name, Durable: true, Exclusive: k.exclusive, Arguments: table(arguments...)})
}

// bothKinds runs a test with shared queues and with exclusive ones, in two virtual hosts of one gateway.
func bothKinds(t *testing.T, fn func(s *stage, c kind)) {
	withStage(t, 1, func(s *stage) {
		g := s.startWith(exchange.Config{VirtualHosts: []string{"other"}})
		s.Log("shared")
		fn(s, kind{g.connect(), false})
		s.Log("exclusive")
		fn(s, kind{g.connectAs("guest", "other"), true})
	})
}
