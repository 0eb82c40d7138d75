//go:build integration

package exchange_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

func numbered(n int) (bodies []string) {
	for i := range n {
		bodies = append(bodies, fmt.Sprint(i))
	}
	return bodies
}

// A deploy that changes the configuration has both kinds of gateways running.
func TestAnyGatewayRoutesDeadLetters(t *testing.T) {
	skipIfShort(t)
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
		g, bodies := s.start(), numbered(20)
		impatient, cancel := context.WithCancel(s.ctx)
		cancel()
		for _, q := range []string{"after", "during", "standby"} {
			s.Log(q)
			first, next := g.connect(), g.connect()
			first.declare(q, "x-single-active-consumer", q == "standby")
			first.send(q, bodies...)
			first.with(func() { first.full = true })
			first.consume(q)
			if q == "standby" {
				next.consume(q)
			}
			first.expect("0")
			if q == "during" {
				first.Close(impatient)
			} else {
				first.Close(s.ctx)
			}
			if q != "standby" {
				next.consume(q)
			}
			next.expect(bodies...)
		}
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

func TestOversizedDeadLetterIsDropped(t *testing.T) {
	skipIfShort(t)
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("due")
		c.declare("q", "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "due")
		producer, err := s.kafka.NewProducer(mq.ProducerConfig{BatchBytesMax: 8 << 20})
		require.NoError(s, err)
		defer producer.Close()
		// Its topic takes 7 MiB and 128 KiB.
		require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "amqp.q", Value: make([]byte, 7<<20+100<<10)}))
		c.send("q", "small")
		c.get("q", false)
		require.NoError(s, c.Nack(s.ctx, c.get("q", false).Tag, true, false))
		s.pass(3 * time.Second)
		require.Equal(s, []string{"small"}, c.drain("due"))
		infos, err := s.kafka.Queues(s.ctx, "amqp.q")
		require.NoError(s, err)
		require.Zero(s, infos[0].Unfinished())
	})
}

func TestDeletionIfEmptyTakesNoConfirmedMessage(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start()
		deleter, publisher := g.connect(), s.start().connect()
		deleter.declare("q")
		publisher.send("q", "a")
		require.Len(s, publisher.drain("q"), 1)
		held := s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "amqp.q", Hold: true, Times: mqtest.Always})
		require.NoError(s, publisher.Publish(s.ctx, messages("", "q", "b")[0], true))
		held.Wait(1)
		_, err := deleter.DeleteQueue(s.ctx, "q", false, true)
		require.NoError(s, err)
		held.Remove()
		require.NoError(s, publisher.Flush(s.ctx))
		publisher.with(func() { require.Equal(s, []bool{true, false}, publisher.outcomes) })

		// A gateway has died between its two counts.
		deleter.declare("r")
		client, err := s.cluster.Ensemble().Connect(s.ctx)
		require.NoError(s, err)
		defer client.Close()
		const path = "/amqp/queues/%2F:r"
		data, _, err := client.Get(s.ctx, path)
		require.NoError(s, err)
		_, err = client.Multi(s.ctx, zk.SetOp(path, []byte(strings.Replace(string(data), `"ready"`, `"ready","closing":true`, 1)), zk.AnyVersion))
		require.NoError(s, err)
		s.pass(100 * time.Millisecond)
		began := time.Now()
		publisher.send("r", "c")
		require.Greater(s, time.Since(began), time.Second, "the confirm waits for a sweeper")
		require.Equal(s, []string{"c"}, deleter.drain("r"))
	})
}

func TestExpiryIsNoWarning(t *testing.T) {
	var out testlog.Buffer
	log := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelWarn}))
	withCluster(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: log}, func(s *stage) {
		g := s.startWith(exchange.Config{Logger: log})
		c := g.connect()
		c.declare("due")
		c.declare("retry", "x-message-ttl", 1000, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "due")
		c.declare("brief", "x-message-ttl", 10_000)
		c.send("retry", "a")
		c.consume("due")
		c.expect("a")

		// Without a gateway the broker finds them: one that it has handed out before, and one that it has not.
		c.send("brief", "requeued", "unread")
		c.get("brief", false)
		cfg, err := g.Queue(s.ctx, "/", "brief")
		require.NoError(s, err)
		g.Close()
		s.pass(15 * time.Second)
		s.cluster.WaitQueueEmpty(cfg.Name)
		require.NotRegexp(s, "dead-letter(s|ed) or drop", out.Take())

		q, err := s.kafka.NewQueue(cfg)
		require.NoError(s, err)
		require.NoError(s, q.Send(s.ctx, &mq.Message{TTL: time.Second}))
		s.eventually("the broker reports the message of an mq.Queue", func() bool { return strings.Contains(out.String(), "dead-letters or drops") })
	})
}

// The former leader does not know yet that it has been replaced, and counts no message.
func TestDeletionIfEmptyBelievesNoReplacedLeader(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		c := s.start().connect()
		require.NoError(s, s.cluster.Connect().CreateTopic(s.ctx, mq.TopicSpec{Name: "amqp.q", Assignment: [][]int32{{3, 1, 2}}}))
		c.declare("q")
		s.cluster.Isolate(3)
		defer s.cluster.Heal()
		s.cluster.WaitLeader("amqp.q", 0, 3)
		s.cluster.Produce("amqp.q", "a")
		_, err := c.DeleteQueue(s.ctx, "q", false, true)
		s.refused(exchange.PreconditionFailed, "not empty", err)
	})
}

func TestTimeToLiveIgnoresTheSendersClock(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q", "x-message-ttl", 2000)
		producer, err := s.kafka.NewProducer(mq.ProducerConfig{})
		require.NoError(s, err)
		defer producer.Close()

		require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "amqp.q", Value: []byte("old"), Timestamp: time.Now().Add(time.Minute)}))
		s.pass(3 * time.Second)
		require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "amqp.q", Value: []byte("new"), Timestamp: time.Now().Add(-time.Minute)}))
		require.Equal(s, []string{"new"}, c.drain("q"))
	})
}
