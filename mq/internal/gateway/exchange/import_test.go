//go:build integration

package exchange_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

const shop = `{
	"users": [{"name": "guest"}],
	"vhosts": [{"name": "shop", "metadata": {"default_queue_type": "quorum"}}],
	"policies": [
		{"vhost": "shop", "name": "expire", "pattern": "^orders", "definition": {"message-ttl": 500, "dead-letter-exchange": "dead"}},
		{"vhost": "shop", "name": "rest", "pattern": "direct", "definition": {"alternate-exchange": "dead"}}
	],
	"exchanges": [{"vhost": "shop", "name": "dead", "type": "fanout"}],
	"queues": [{"vhost": "shop", "name": "dead"}, {"vhost": "shop", "name": "orders"}],
	"bindings": [{"vhost": "shop", "source": "dead", "destination": "dead", "destination_type": "queue"}]
}`

func TestDefinitionsHoldForAllGateways(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		var log testlog.Buffer
		plain := s.start()
		cfg := exchange.Config{Definitions: []byte(shop), Logger: log.Logger()}
		for _, g := range []*gateway{s.launch(cfg), s.launch(cfg), s.launch(cfg)} {
			s.eventually("the gateway serves", func() bool { return g.Health() == nil })
		}
		require.Equal(s, 3, log.Count("skips the users"))
		require.Equal(s, 3, log.Count("WARN"), log.String())
		s.awaitZnodes(4, "exchanges", "queues", "bindings")

		c := plain.connectAs("guest", "shop")
		c.declare("orders")
		c.declare("orders", "x-queue-type", "quorum")
		_, err := c.DeclareQueue(s.ctx, exchange.QueueSpec{Name: "orders", Durable: true, Arguments: table("x-message-ttl", 500)})
		s.refused(exchange.PreconditionFailed, "inequivalent arg 'x-message-ttl'", err)

		c.declare("orders.later", "x-delivery-limit", 3)
		c.declareAs(exchange.QueueSpec{Name: "orders.mine", Exclusive: true})
		for _, queue := range []string{"orders", "orders.later", "orders.mine"} {
			c.send(queue, queue)
		}
		c.publish(messages("amq.direct", "nowhere", "unrouted")...)
		c.collect("dead", 4)
	})
}

func TestChangedDefinitionsApplyToExistingQueues(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start()
		require.NoError(s, g.AddVirtualHost(s.ctx, "shop"))
		c := g.connectAs("guest", "shop")
		c.declare("orders")
		var log testlog.Buffer
		load := func(text string) {
			s.startWith(exchange.Config{Definitions: []byte(text), Logger: log.Logger()}).Close()
		}

		load(shop)
		require.Regexp(s, `keeps what exists.*queues\[1\].*x-queue-type`, log.Take())
		c.declare("orders")
		c.send("orders", "expires")
		c.consume("dead")
		c.expect("expires")

		load(`{"original_vhost_name": "shop", "policies": [{"name": "expire", "pattern": "", "definition": {}}]}`)
		require.Contains(s, log.Take(), "policy=rest")
		c.send("orders", "stays")
		s.pass(5 * time.Second)

		// The time before a policy does not count as time without use.
		load(`{"original_vhost_name": "shop", "policies": [{"name": "idle", "pattern": "", "definition": {"expires": 3000}}]}`)
		s.pass(2 * time.Second)
		require.Equal(s, []string{"stays"}, c.drain("orders"))
		s.awaitZnodes(1, "queues")
		c.conn.Close(s.ctx)
		s.pass(time.Second)
		require.True(s, g.connectAs("guest", "shop").exists("dead"))
	})
}

func TestRefusedDefinitionsWriteNothing(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		g.connectAs("root", "/").declare("q")
		for want, cfg := range map[string]exchange.Config{
			"SkipDefinedUsers": {Definitions: []byte(shop)},
			"queues: there would be 3, and QueuesMax is 2": {Definitions: []byte(shop), SkipDefinedUsers: true, QueuesMax: 2},

			`queues[1].name: "a_b" collides with "a.b"`: {Definitions: []byte(`{"queues": [{"name": "a.b"}, {"name": "a_b"}]}`)},
			"would reach any queue":                     {Definitions: []byte(`{"queues": [{"name": "a", "arguments": {"x-dead-letter-exchange": ""}}]}`)},
		} {
			refused := s.launch(cfg)
			require.ErrorContains(s, refused.AwaitStart(s.ctx), want)
			refused.Close()
		}
		s.awaitZnodes(1, "hosts", "exchanges", "queues")
	})
}

func TestPolicyNeedsNoRightsOfItsUsers(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		text := strings.NewReplacer(`"shop"`, `"/"`, "^orders", "^ann").Replace(shop)
		s.startWith(exchange.Config{Definitions: []byte(text), SkipDefinedUsers: true})
		ann := g.connectAs("ann", "/")
		ann.declare("ann.q")
		ann.send("ann.q", "a")
		g.connectAs("root", "/").collect("dead", 1)

		text = strings.Replace(text, `"dead-letter-exchange": "dead"`, `"dead-letter-exchange": "", "dead-letter-routing-key": "orders"`, 1)
		s.startWith(exchange.Config{Definitions: []byte(text), SkipDefinedUsers: true})
		ann.send("ann.q", "b")
		g.connectAs("root", "/").collect("orders", 1)
	})
}

func TestClientCannotKeepAGatewayFromItsRestart(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		var log testlog.Buffer
		cfg := exchange.Config{Definitions: []byte(`{"queues": [{"name": "q"}]}`), QueuesMax: 1, Logger: log.Logger()}
		c := s.startWith(cfg).connect()
		_, err := c.DeleteQueue(s.ctx, "q", false, false)
		require.NoError(s, err)
		c.declare("other")

		require.True(s, s.startWith(cfg).connect().exists("other"))
		require.Regexp(s, `ERROR.*place=queues\[0\].*QueuesMax`, log.String())
	})
}

func TestMirroringPoliciesLoadWithAWarning(t *testing.T) {
	var log testlog.Buffer
	withStage(t, 1, func(s *stage) {
		g := s.startWith(exchange.Config{Logger: log.Logger(), Definitions: []byte(`{"policies": [
			{"name": "all", "pattern": "", "definition": {"ha-mode": "exactly", "ha-params": 2, "message-ttl": 500}},
			{"name": "kept", "pattern": "^kept", "priority": 1, "definition": {"ha-mode": "all", "ha-sync-mode": "automatic"}}
		]}`)})
		require.Equal(s, 2, log.Count("skips ha-mode"))

		c := g.connectAs("guest", "/")
		for _, queue := range []string{"brief", "kept"} {
			c.declare(queue)
			c.send(queue, queue)
		}
		s.pass(5 * time.Second)
		c.consume("brief")
		s.pass(time.Second)
		c.consume("kept")
		c.expect("kept")
	})
}
