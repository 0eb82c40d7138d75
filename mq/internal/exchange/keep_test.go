package exchange_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/exchange"
)

func numbered(n int) (bodies []string) {
	for i := range n {
		bodies = append(bodies, fmt.Sprint(i))
	}
	return bodies
}

// A deploy that changes the configuration has both kinds of gateways running.
func TestAnyGatewayRoutesDeadLetters(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		cfg := exchange.Config{VirtualHosts: []string{"shop"}}
		g := s.startWith(cfg)
		c := g.connectAs("guest", "shop")
		c.declare("due")
		c.declare("delay", "x-message-ttl", 1000, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "due")
		large := strings.Repeat("x", 400<<10)
		c.send("delay", "a", large)
		g.Close()
		s.startWith(exchange.Config{MessageBytesMax: 100})
		s.pass(5 * time.Second)
		require.Len(s, s.startWith(cfg).connectAs("guest", "shop").drain("due"), 2)
	})
}

func TestDeadLettersOutlastTheirTopic(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("due")
		c.declare("delay", "x-message-ttl", 100, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "due")
		c.consume("due")
		s.pass(time.Second)
		require.NoError(s, s.kafka.DeleteTopics(s.ctx, "amqp--letters"))
		c.send("delay", "a")
		c.expect("a")
	})
}

func TestFullExclusiveQueueDoesNotStopOtherDeadLetters(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.startWith(exchange.Config{MemoryBytesMax: 8 << 10})
		c := g.connect()
		g.connect().declareAs(exchange.QueueSpec{Name: "stuck", Exclusive: true})
		c.declare("due")
		c.declare("noisy", "x-message-ttl", 100, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "stuck")
		c.declare("delay", "x-message-ttl", 2000, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "due")
		c.send("noisy", numbered(80)...)
		c.send("delay", "a")
		c.consume("due")
		c.expect("a")
	})
}

func TestExpiredMessagesDoNotCountForDropHead(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.Qos(1, false)
		for _, q := range []string{"x-max-length", "x-max-length-bytes"} {
			c.declare(q, q, 2)
			c.consume(q)
			c.send(q, "h")
			c.expect("h")
			for range 2 { // the broker's sweep may come in between once
				short := messages("", q, "s")[0]
				short.Properties.Expiration = "250"
				c.publish(short)
				c.send(q, "a")
				s.pass(300 * time.Millisecond)
				c.send(q, "b")
				require.Equal(s, []string{"a", "b"}, c.drain(q))
			}
		}
	})
}

func TestNextConsumerFindsTheOrder(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		first := s.start().connect()
		first.declare("q")
		bodies := numbered(20)
		first.send("q", bodies...)
		first.with(func() { first.full = true })
		first.consume("q")
		first.expect("0")
		first.Close(s.ctx)
		first.conn.Resume()
		next := first.another()
		next.consume("q")
		next.expect(bodies...)
	})
}

func TestCommitFailsOnAClosedChannel(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		tx := s.start().connect().plain()
		tx.declare("q")
		require.NoError(s, tx.SelectTransactions())
		tx.send("q", "a")
		tx.conn.Close(s.ctx) // any goroutine may do that, and it rolls the transaction back
		s.refused(exchange.PreconditionFailed, "partial", tx.Commit(s.ctx))
	})
}

func TestQueueOutlastsItsShareGroup(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start()
		c := g.connect()
		c.declare("q")
		c.send("q", "a")
		cfg, err := g.Queue(s.ctx, "/", "q")
		require.NoError(s, err)
		native, err := s.kafka.NewQueue(cfg)
		require.NoError(s, err)
		kept, err := native.Delete(s.ctx)
		require.NoError(s, err)
		require.Equal(s, []string{cfg.Topic}, kept)
		c.declare("q")
		require.Equal(s, 1, c.status("q").Messages)

		// A receiver creates a deleted topic again, with the brokers' defaults.
		c.consume("q")
		c.expect("a")
		require.NoError(s, s.kafka.DeleteTopics(s.ctx, cfg.Topic))
		s.pass(10 * time.Second)
		c.send("q", "b")
		s.eventually("the topic keeps what is not acknowledged", func() bool {
			entries, _ := s.kafka.DescribeTopicConfigs(s.ctx, cfg.Topic)
			for _, e := range entries {
				if e.Name == "queue.delete.finished" {
					return e.Value == "true"
				}
			}
			return false
		})
	})
}

func TestAdoptedTopicKeepsTheOrder(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "amqp.q", Partitions: 3}))
		c := s.start().connect()
		c.declare("q")
		bodies := numbered(12)
		for _, body := range bodies {
			c.send("q", body)
		}
		require.Equal(s, bodies, c.drain("q"))
	})
}
