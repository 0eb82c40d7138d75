//go:build integration

package exchange_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// declareExpiring declares a queue whose messages go to another after a tenth of a second.
func (c *client) declareExpiring(name, next string, arguments ...any) {
	c.s.Helper()
	c.declare(name, append(arguments, "x-message-ttl", 100, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", next)...)
}

// collect consumes a queue until it has delivered n different messages, and returns how often each has come.
func (c *client) collect(queue string, n int) map[string]int {
	c.s.Helper()
	c.consumeAs(exchange.ConsumerSpec{Queue: queue, NoAck: true})
	times := map[string]int{}
	c.s.eventually(fmt.Sprint(n, " messages arrive"), func() bool {
		for _, body := range bodiesOf(c.arrived()) {
			times[body]++
		}
		return len(times) == n
	})
	return times
}

//ci:race
func TestFailingQueueHoldsUpNoOtherLetters(t *testing.T) {
	for name, failure := range map[string]mq.Error{"it refuses": mq.ErrInvalidRecord, "it stalls": mq.ErrNotEnoughReplicas} {
		t.Run(name, func(t *testing.T) {
			withStage(t, 1, func(s *stage) {
				g := s.start()
				c := g.connect()
				for _, queue := range []string{"sick", "sibling"} {
					c.declare(queue)
					c.bind("amq.fanout", queue, "")
				}
				c.declare("noisy", "x-message-ttl", 100, "x-dead-letter-exchange", "amq.fanout")
				c.declare("due")
				c.declareExpiring("wait", "due")
				fault := s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "amqp.sick", Err: failure, Times: mqtest.Always})
				c.send("noisy", numbered(150)...)
				s.pass(2 * time.Second)

				c.send("wait", "other")
				s.pass(6 * time.Second)
				require.Equal(s, []string{"other"}, c.drain("due"))

				// The waiting letters need neither their origin nor their gateway.
				_, err := c.DeleteQueue(s.ctx, "noisy", false, false)
				require.NoError(s, err)
				s.awaitZnodes(4, "queues")
				g.kill()
				fault.Remove()
				c = s.start().connect()
				c.collect("sick", 150)
				require.Equal(s, 150, c.status("sibling").Messages)
			})
		})
	}
}

func TestAtLeastOnceKeepsLettersUntilAQueueTakesThem(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		for _, name := range []string{"kept", "deleted"} {
			c.declareExpiring(name, "next", "x-queue-type", "quorum", "x-overflow", "reject-publish", "x-dead-letter-strategy", "at-least-once")
		}
		c.declareExpiring("plain", "next")
		c.send("kept", "a", "b")
		c.send("deleted", "c")
		c.send("plain", "d")
		s.pass(2 * time.Second)
		_, err := c.DeleteQueue(s.ctx, "deleted", false, false)
		require.NoError(s, err)
		s.pass(3 * time.Second)

		c.declare("next", "x-max-length", 1, "x-overflow", "reject-publish")
		s.eventually("the queue is full", func() bool { return c.status("next").Messages == 1 })
		s.pass(4 * time.Second)
		require.Equal(s, map[string]int{"a": 1, "b": 1}, c.collect("next", 2))
		c.expectNothing()
	})
}

func delayed(exchangeName, body string, delay any) *exchange.Message {
	return &exchange.Message{Exchange: exchangeName, Body: []byte(body), Properties: amqpfield.Properties{Headers: table("x-delay", delay)}}
}

func TestDelayedExchange(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		s.refused(exchange.PreconditionFailed, "x-delayed-type", c.DeclareExchange(s.ctx, exchange.ExchangeSpec{Name: "x", Type: "x-delayed-message"}))
		c.exchange("x", "x-delayed-message", "x-delayed-type", "direct")
		c.declare("q")
		require.NoError(s, c.Bind(s.ctx, exchange.BindingSpec{Source: "amq.fanout", Destination: "x", ToExchange: true}))
		require.NotContains(s, c.publish(delayed("x", "third", 3000), delayed("x", "second", "2000"), delayed("amq.fanout", "first", 1000)), false)
		require.Empty(s, c.returns)

		c.bind("x", "q", "") // the bindings count when a message is due
		c.publish(delayed("x", "0", 0), delayed("x", "1", -5), delayed("x", "2", "0"), &exchange.Message{Exchange: "x", Body: []byte("3")})
		s.pass(900 * time.Millisecond)
		require.Equal(s, numbered(4), c.drain("q"))
		c.consume("q")
		first := c.expect("first", "second", "third")[0]
		require.Equal(s, "amq.fanout", first.Exchange)
		require.Equal(s, table("x-delay", -1000), first.Properties.Headers)

		c.declare("retry", "x-message-ttl", 0, "x-dead-letter-exchange", "x")
		c.bind("amq.direct", "retry", "")
		c.publish(delayed("amq.direct", "dead", 2000))
		c.expectNothing()
		c.expect("dead")

		c.publish(delayed("x", "of the former exchange", 500))
		require.NoError(s, c.DeleteExchange(s.ctx, "x", false))
		c.exchange("x", "x-delayed-message", "x-delayed-type", "direct")
		c.bind("x", "q", "")
		c.expectNothing()
	})
}

func TestDelayIsHonouredOrRefused(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		const day = 24 * 60 * 60 * 1000
		g := s.start()
		c := g.connect()
		c.exchange("x", "x-delayed-message", "x-delayed-type", "fanout")
		c.declare("q")
		c.bind("x", "q", "")
		for _, invalid := range []any{"soon", "10s", "NaN", true, amqpfield.Int(4000 * day)} {
			s.refused(exchange.PreconditionFailed, "invalid x-delay", g.connect().Publish(s.ctx, delayed("x", "refused", invalid), false))
		}

		require.NotContains(s, c.publish(delayed("x", "late", amqpfield.Int(60*day)), delayed("x", "late", "5184000000.0")), false)
		c.publish(delayed("x", "soon", " 500.5"))
		c.consume("q")
		c.expect("soon")
		c.expectNothing()
	})
}

func TestDelayedMessageWaitsForAFullQueue(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.exchange("x", "x-delayed-message", "x-delayed-type", "fanout")
		c.declare("refused")
		c.declare("q", "x-max-length", 1, "x-overflow", "reject-publish")
		c.declare("dlx", "x-max-length", 1, "x-overflow", "reject-publish-dlx", "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "refused")
		c.bind("x", "q", "")
		c.bind("x", "dlx", "")
		c.publish(delayed("x", "first", 0), delayed("x", "second", 1000))
		s.pass(10 * time.Second)

		require.Equal(s, map[string]int{"first": 1, "second": 1}, c.collect("q", 2))
		require.Equal(s, []string{"second"}, c.drain("refused"))
	})
}

func TestLargestMessageCanBeDelayed(t *testing.T) {
	skipIfShort(t)
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.exchange("x", "x-delayed-message", "x-delayed-type", "fanout")
		c.declare("q")
		c.bind("x", "q", "")
		body := strings.Repeat("x", 6<<20)
		require.Equal(s, []bool{true}, c.publish(delayed("x", body, 500)))
		require.Equal(s, 1, c.collect("q", 1)[body])
	})
}

// JMS binds its delayed exchange to that of a topic, whose subscribers have queues of their own.
func TestDelayedMessageGetsAsFarAsItsPublisher(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		ann, root := g.connectAs("ann", "/"), g.connectAs("root", "/")
		ann.exchange("ann.later", "x-delayed-message", "x-delayed-type", "direct", "alternate-exchange", "")
		ann.exchange("ann.news", "fanout")
		require.NoError(s, ann.Bind(s.ctx, exchange.BindingSpec{Source: "ann.later", Destination: "ann.news", ToExchange: true}))
		root.declare("closed")
		root.bind("ann.news", "closed", "")

		byName := delayed("ann.later", "through the default exchange", 100)
		byName.RoutingKey = "closed"
		ann.publish(byName, delayed("ann.later", "through the binding", 200))
		root.consume("closed")
		root.expect("through the binding")
	})
}

func TestDelayedMessagesAreNeitherLostNorEarly(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0", "0") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withStage(t, 3, func(s *stage) { delayThroughKills(s, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

func delayThroughKills(s *stage, random *rand.Rand) {
	due := map[string]time.Time{}
	for id := range int32(3) {
		g := s.start()
		c := g.connect()
		c.exchange("x", "x-delayed-message", "x-delayed-type", "fanout")
		c.declare("q")
		c.bind("x", "q", "")
		for range 20 {
			body, millis := fmt.Sprint(len(due)), 1+random.IntN(5000)
			due[body] = time.Now().Add(time.Duration(millis) * time.Millisecond)
			require.Equal(s, []bool{true}, c.publish(delayed("x", body, millis)))
		}

		require.NoError(s, s.cluster.Cluster.Kill(id+1))
		s.pass(time.Duration(random.IntN(2000)) * time.Millisecond)
		g.kill()
		require.NoError(s, s.cluster.Cluster.Restart(s.ctx, id+1))
		require.NoError(s, s.cluster.Cluster.Settle(s.ctx))
	}

	cfg, err := s.start().Queue(s.ctx, "/", "q")
	require.NoError(s, err)
	queue, err := s.kafka.NewQueue(cfg)
	require.NoError(s, err)
	arrived := map[string]bool{}
	for m, err := range queue.Messages(s.ctx) {
		require.NoError(s, err)
		require.GreaterOrEqual(s, m.Timestamp.UnixMilli(), due[string(m.Value)].UnixMilli())
		require.NoError(s, m.Settle(s.ctx, nil))
		arrived[string(m.Value)] = true
		if len(arrived) == len(due) {
			break
		}
	}
	require.Len(s, arrived, len(due))
}

func TestLettersThatCannotBePostponedHoldUpNoOthers(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		for _, queue := range []string{"sick", "sibling"} {
			c.declare(queue)
			c.bind("amq.fanout", queue, "")
		}
		c.declare("noisy", "x-message-ttl", 100, "x-dead-letter-exchange", "amq.fanout")
		s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "__delayed_messages", Err: mq.ErrTopicAuthorizationFailed, Times: mqtest.Always})
		fault := s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "amqp.sick", Err: mq.ErrInvalidRecord, Times: mqtest.Always})
		c.send("noisy", numbered(100)...)
		s.eventually("the sibling has all", func() bool { return c.status("sibling").Messages == 100 })

		fault.Remove()
		c.collect("sick", 100)
		require.Equal(s, 100, c.status("sibling").Messages)
	})
}
