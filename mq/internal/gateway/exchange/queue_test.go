//go:build integration

package exchange_test

import (
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

func TestPrefetchAndRequeue(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q")
		c.send("q", "a", "b", "c", "d", "e")
		require.Equal(s, 5, c.status("q").Messages)
		c.Qos(2, false)
		tag := c.consume("q")
		require.False(s, c.expect("a", "b")[0].Redelivered)
		c.expectNothing()
		require.Equal(s, exchange.QueueStatus{Name: "q", Messages: 3, Consumers: 1}, c.status("q"))
		require.NoError(s, c.Nack(s.ctx, 2, true, true))
		require.True(s, c.expect("a", "b")[1].Redelivered)
		require.NoError(s, c.Ack(s.ctx, 4, false))
		c.expect("c")
		s.refused(exchange.PreconditionFailed, "unknown delivery tag 4", c.Ack(s.ctx, 4, false))
		require.NoError(s, c.Recover(s.ctx, true))
		c.expect("a", "c")
		require.NoError(s, c.Channel.Cancel(s.ctx, tag))
		require.NoError(s, c.Ack(s.ctx, 6, false))
		c.Close(s.ctx)
		require.Equal(s, []string{"c", "d", "e"}, c.another().drain("q"))
	})
}

func TestGetPurgeAndDelete(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q")
		require.Nil(s, c.get("q", false))
		for _, m := range messages("", "q", "a", "b", "c") { // without waiting for the confirms
			require.NoError(s, c.Publish(s.ctx, m, false))
		}
		_, err := c.Get(s.ctx, "", false, func(d exchange.Delivery, left int) { require.Equal(s, 2, left) })
		require.NoError(s, err)
		n, err := c.Purge(s.ctx, "q")
		require.NoError(s, err)
		require.Equal(s, 2, n)
		require.NoError(s, c.Nack(s.ctx, 1, false, true))
		_, err = c.DeleteQueue(s.ctx, "q", false, true)
		s.refused(exchange.PreconditionFailed, "not empty", err)
		c.send("q", "d")
		c.Qos(1, false)
		tag := c.consume("q")
		c.expect("a")
		_, err = c.DeleteQueue(s.ctx, "q", true, false)
		s.refused(exchange.PreconditionFailed, "in use", err)
		n, err = c.DeleteQueue(s.ctx, "q", false, false)
		require.NoError(s, err)
		require.Equal(s, 1, n)
		c.with(func() { require.Equal(s, []string{tag}, c.cancelled) })
		require.NoError(s, c.Ack(s.ctx, 2, false), "the tag outlasts its queue")
		_, err = c.DeleteQueue(s.ctx, "q", false, false)
		require.NoError(s, err)
		c.declare("q")
		c.send("q", "new")
		require.Equal(s, []string{"new"}, c.drain("q"))
		_, err = c.DeleteQueue(s.ctx, "q", false, false)
		require.NoError(s, err)
		s.awaitZnodes(0, "queues", "consumers", "locks", "narrow")
	})
}

func TestConsumersTakeTurns(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q")
		other, urgent := c.another(), c.another()
		c.consume("q")
		other.consume("q")
		urgent.Qos(1, true)
		urgent.consumeAs(exchange.ConsumerSpec{Queue: "q", Arguments: table("x-priority", 5)})
		c.send("q", "0", "1", "2", "3", "4")
		urgent.expect("0")
		c.expect("1", "3")
		other.expect("2", "4")
		s.refused(exchange.AccessRefused, "in exclusive use", c.Consume(s.ctx, exchange.ConsumerSpec{Queue: "q", Exclusive: true}, nil))
	})
}

func TestSlowClientGetsNoMore(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q")
		c.send("q", "a", "b", "c")
		c.with(func() { c.full = true })
		c.consumeAs(exchange.ConsumerSpec{Queue: "q", NoAck: true})
		c.expect("a")
		c.expectNothing()
		require.Equal(s, 2, c.status("q").Messages)
		c.with(func() { c.full = false })
		c.conn.Resume()
		c.expect("b", "c")
	})
}

func TestTransactions(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q")
		c.send("q", "a")
		tx := c.plain()
		s.refused(exchange.PreconditionFailed, "not transactional", tx.Commit(s.ctx))
		require.NoError(s, tx.SelectTransactions())
		s.refused(exchange.PreconditionFailed, "cannot switch", tx.SelectConfirms())
		tag := tx.get("q", false).Tag
		for _, end := range []func() error{tx.Rollback, func() error { return tx.Commit(s.ctx) }} {
			require.NoError(s, tx.Ack(s.ctx, tag, false))
			tx.send("q", "b")
			require.Zero(s, c.status("q").Messages)
			require.NoError(s, end())
		}
		require.NoError(s, tx.Ack(s.ctx, tx.get("q", false).Tag, false))
		tx.send("q", "c")
		tx.Close(s.ctx)
		require.Equal(s, []string{"b"}, c.drain("q"))
	})
}

func TestPriorities(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q", "x-max-priority", 2)
		want := strings.Split(strings.Repeat("2", 12)+"10", "")
		fill := func() {
			for _, m := range messages("", "q", append([]string{"0", "1"}, want[:12]...)...) {
				m.Properties.Priority = (m.Body[0] - '0') * (m.Body[0] - '0') // 4 counts as 2
				c.publish(m)
			}
		}
		fill()
		_, err := c.Get(s.ctx, "q", true, func(_ exchange.Delivery, left int) { require.Equal(s, 13, left) })
		require.NoError(s, err)
		require.Equal(s, 13, c.status("q").Messages)
		require.Equal(s, want[1:], c.drain("q"))
		c.send("q", "low", "low")
		require.NotNil(s, c.get("q", true))
		c.publish(&exchange.Message{RoutingKey: "q", Body: []byte("high"), Properties: amqpfield.Properties{Priority: 1}})
		require.Equal(s, []string{"high", "low"}, c.drain("q"))
		fill()
		c.consume("q")
		c.expect(want...)
	})
}

func TestLimitsOfLength(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("dead")
		dead := []any{"x-dead-letter-exchange", "", "x-dead-letter-routing-key", "dead"}
		c.declare("head", append(dead, "x-max-length", 2)...)
		c.send("head", "a", "b", "c", "d")
		require.Equal(s, []string{"c", "d"}, c.drain("head"))
		c.consume("dead")
		require.Contains(s, c.expect("a", "b")[0].Properties.Headers.String(), `"reason":"maxlen"`)

		c.declare("bytes", "x-max-length-bytes", 5)
		c.send("bytes", "aaa", "bb")
		c.send("bytes", "c", "dd")
		require.Equal(s, []string{"bb", "c", "dd"}, c.drain("bytes"))

		c.declare("tail", append(dead, "x-max-length", 3, "x-max-length-bytes", 4, "x-overflow", "reject-publish-dlx")...)
		require.Equal(s, []bool{true, false, true, true, false}, c.publish(messages("", "tail", "aa", "bbb", "c", "", "")...))
		c.expect("bbb", "")
		require.Equal(s, []string{"aa", "c", ""}, c.drain("tail"))

		c.consume("head") // what a consumer takes at once does not count
		s.pass(time.Second)
		c.send("head", "1", "2", "3", "4", "5")
		c.expect("1", "2", "3", "4", "5")
	})
}

func TestDeadLetters(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("work", "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "wait")
		c.declare("wait", "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "work", "x-message-ttl", 500)
		c.consume("work")
		m := messages("", "work", "job")[0]
		m.Properties.Expiration = "60000"
		c.publish(m)
		d := c.expect("job")[0]
		for range 2 {
			require.NoError(s, c.Nack(s.ctx, d.Tag, false, false))
			d = c.expect("job")[0]
		}
		require.Empty(s, d.Properties.Expiration)
		require.Regexp(s, `"x-first-death-queue":"work".*"x-death":\[\{"count":2,"reason":"expired","queue":"wait",.*`+
			`\{"count":2,"reason":"rejected","queue":"work",.*"routing-keys":\["work"\],"original-expiration":"60000"\}\]`, d.Properties.Headers.String())

		// Without a rejection a cycle ends.
		c.exchange("fan", "fanout")
		c.declare("loop", "x-dead-letter-exchange", "fan", "x-message-ttl", 0)
		c.bind("fan", "loop", "")
		c.bind("fan", "work", "")
		c.send("loop", "once")
		c.expect("once")
		s.pass(5 * time.Second)
		c.expectNothing()
	})
}

func TestTimeToLive(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q", "x-message-ttl", 1000)
		all := messages("", "q", "short", "long", "invalid")
		all[0].Properties.Expiration, all[1].Properties.Expiration, all[2].Properties.Expiration = "100", "5000", "-1"
		s.refused(exchange.PreconditionFailed, "invalid expiration", c.Publish(s.ctx, all[2], false))
		c.publish(all[:2]...)
		s.pass(500 * time.Millisecond)
		require.Equal(s, 1, c.status("q").Messages)
		require.NoError(s, c.Nack(s.ctx, c.get("q", false).Tag, false, true))
		s.pass(600 * time.Millisecond)
		require.Nil(s, c.get("q", false))

		c.declare("now", "x-message-ttl", 0)
		c.send("now", "lost")
		c.consume("now")
		s.pass(time.Second)
		c.send("now", "taken")
		c.expect("taken")
	})
}

func TestDeliveryLimit(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("dead")
		c.declare("q", "x-queue-type", "quorum", "x-delivery-limit", 1, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "dead")
		c.send("q", "a")
		require.NoError(s, c.Nack(s.ctx, c.get("q", false).Tag, false, true))
		d := c.get("q", false)
		require.Equal(s, table("x-delivery-count", 1), d.Properties.Headers)
		require.NoError(s, c.Nack(s.ctx, d.Tag, false, true))
		c.consume("dead")
		require.Contains(s, c.expect("a")[0].Properties.Headers.String(), `"reason":"delivery_limit"`)
		require.Nil(s, c.get("q", false))
	})
}

func TestQueuesThatEndByThemselves(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declareAs(exchange.QueueSpec{Name: "auto", AutoDelete: true, Exclusive: c.exclusive})
		require.NoError(s, c.DeclareExchange(s.ctx, exchange.ExchangeSpec{Name: "x", Type: "fanout", AutoDelete: true}))
		c.bind("x", "auto", "")
		c.declare("idle", "x-expires", 2000)
		c.declare("busy", "x-expires", 2000)
		first, second, busy := c.consume("auto"), c.consume("auto"), c.consume("busy")
		require.NoError(s, c.Channel.Cancel(s.ctx, first))
		for range 3 {
			s.pass(1500 * time.Millisecond)
			require.Nil(s, c.get("idle", true))
		}
		require.True(s, c.exists("auto"))
		require.NoError(s, c.Channel.Cancel(s.ctx, second))
		require.False(s, c.exists("auto"))
		s.refused(exchange.NotFound, "no exchange 'x'", c.DeclareExchange(s.ctx, exchange.ExchangeSpec{Name: "x", Passive: true}))
		require.NoError(s, c.Channel.Cancel(s.ctx, busy))
		s.pass(1500 * time.Millisecond)
		require.True(s, c.exists("busy"))
		s.awaitZnodes(0, "queues", "exchanges", "bindings", "consumers")
	})
}

func TestQueueIsATopic(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start()
		c := g.connect()
		for _, name := range []string{"a.b", "a_b", "a@b", strings.Repeat("é", 120)} {
			c.declare(name)
			c.send(name, name)
			require.Equal(s, 1, c.status(name).Messages)
		}
		cfg, err := g.Queue(s.ctx, "/", "a.b")
		require.NoError(s, err)
		require.Equal(s, "amqp.a.b", cfg.Topic)
		native, err := s.kafka.NewQueue(cfg)
		require.NoError(s, err)
		for m, err := range native.Messages(s.ctx) {
			require.NoError(s, err)
			require.Equal(s, "a.b", string(m.Value))
			require.NoError(s, m.Settle(s.ctx, nil))
			break
		}
		require.NoError(s, native.Send(s.ctx, &mq.Message{Value: []byte("native"), Headers: []mq.Header{{Key: "k", Value: []byte("v")}}}))
		want := exchange.Message{RoutingKey: "a.b", Body: []byte("native"), Properties: amqpfield.Properties{DeliveryMode: 2, Headers: table("k", "v")}}
		require.Equal(s, want, *c.get("a.b", true).Message)

		// A topic that somebody deletes comes back.
		require.NoError(s, s.kafka.DeleteTopics(s.ctx, "amqp.a--40b"))
		s.eventually("the queue takes messages", func() bool { return c.publish(messages("", "a@b", "again")...)[0] })
		require.Equal(s, []string{"again"}, c.drain("a@b"))
	})
}

func TestConsumerTimeout(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q", "x-consumer-timeout", 2000)
		c.consume("q")
		c.send("q", "a")
		require.NoError(s, c.Ack(s.ctx, c.expect("a")[0].Tag, false))
		s.pass(3 * time.Second)
		c.send("q", "b")
		c.with(func() { require.Nil(s, c.failure) })
		s.pass(3 * time.Second)
		c.with(func() { s.refused(exchange.PreconditionFailed, "timed out", c.failure) })
	})
}

func TestMemoryIsBounded(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.startWith(exchange.Config{MemoryBytesMax: 100 << 10, QueuesMax: 2}).connect()
		body := strings.Repeat("x", 10<<10)
		name := c.declareAs(exchange.QueueSpec{Exclusive: true})
		require.Equal(s, []bool{true, true, false}, c.publish(messages("", name, body, body, body)...))
		tx := c.plain()
		require.NoError(s, tx.SelectTransactions())
		s.refused(exchange.PreconditionFailed, "MemoryBytesMax", tx.Publish(s.ctx, messages("", name, body)[0], false))
		require.Len(s, c.drain(name), 2)
		c.send(name, body, body)

		c.declare("q")
		c.send("q", body, body, body, body, body, body, "last")
		c.consume("q")
		c.expect(body, body, body, body, body)
		c.expectNothing()
		require.NoError(s, c.Ack(s.ctx, 0, true))
		c.expect(body, "last")
		_, err := c.DeclareQueue(s.ctx, exchange.QueueSpec{Name: "third"})
		s.refused(exchange.PreconditionFailed, "QueuesMax", err)
	})
}

func TestDeletedQueueMakesNoDeadLetter(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("dead")
		c.declare("q", "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "dead")
		c.send("q", "a")
		held := c.get("q", false)
		_, err := c.DeleteQueue(s.ctx, "q", false, false)
		require.NoError(s, err)
		require.NoError(s, c.Nack(s.ctx, held.Tag, false, false))
		s.pass(time.Second)
		require.Empty(s, c.drain("dead"))
	})
}

func TestQueueCarriesTwentyThousandUnacknowledgedMessages(t *testing.T) {
	skipIfShort(t)
	withStage(t, 1, func(s *stage) {
		var log testlog.Buffer
		c := s.startWith(exchange.Config{Logger: log.Logger()}).connect()
		c.declare("q")
		c.send("q", numbered(20_001)...)
		c.consume("q")
		c.expect(numbered(20_000)...)
		s.pass(20 * time.Second) // longer than a lock lasts without its renewal
		c.expectNothing()
		require.Contains(s, log.String(), `limit="unacknowledged messages of a queue" value=20000`)

		_, err := c.another().Get(s.ctx, "q", false, nil)
		s.refused(exchange.PreconditionFailed, "20000 unacknowledged messages", err)
		require.NoError(s, c.Ack(s.ctx, 7, false))
		c.expect("20000")
	})
}

func TestDeclarationsLeaveMemoryForTheirDeletion(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q")
		spec := exchange.BindingSpec{Source: "amq.headers", Destination: "q", Arguments: make(amqpfield.Table, 1000)}
		for _, spec.Key = range numbered(30) {
			require.NoError(s, c.Bind(s.ctx, spec))
		}

		c = s.startWith(exchange.Config{MemoryBytesMax: 2 << 20, MessageBytesMax: 1 << 10}).connect()
		require.NoError(s, c.Bind(s.ctx, spec), "it exists")
		s.refused(exchange.PreconditionFailed, "half of MemoryBytesMax", c.DeclareExchange(s.ctx, exchange.ExchangeSpec{Name: "x", Type: "topic"}))
		c.consume("q")
		_, err := c.DeleteQueue(s.ctx, "q", false, false)
		require.NoError(s, err)
		c.exchange("x", "topic")
	})
}

func TestMessageWaitsInItsQueueForMemory(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.startWith(exchange.Config{MemoryBytesMax: 4 << 20, MessageBytesMax: 1 << 20}).connect()
		large := strings.Repeat("x", 1<<20)
		c.declare("q")
		c.send("q", "first", large, "last")
		others := c.conn.NewAccount()
		others.Charge(3100 << 10)

		c.consume("q")
		c.expect("first")
		c.expectNothing()
		others.Close()
		require.False(s, c.expect(large, "last")[0].Redelivered)
	})
}

func TestModestConsumerKeepsItsPrefetchWhileMemoryIsTight(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.startWith(exchange.Config{MemoryBytesMax: 16 << 20}).connect()
		c.declare("q")
		c.consume("q")
		c.conn.NewAccount().Charge(14 << 20)
		c.send("q", numbered(100)...)
		c.expect(numbered(100)...)
	})
}

func TestHeldMessageDoesNotKeepItsFetch(t *testing.T) {
	skipIfShort(t)
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		large := strings.Repeat("x", 4<<20)
		c.declare("q")
		c.send("q", "small", large)
		c.consume("q")
		got := c.expect("small", large)
		body := weak.Make(&got[1].Body[0])
		require.NoError(s, c.Ack(s.ctx, got[1].Tag, false))
		clear(got)

		c.send("q", "next")
		c.expect("next")
		s.pass(time.Second)
		runtime.GC()
		require.Nil(s, body.Value())
	})
}

func TestOnlyItsOwnPublicationsFailATransaction(t *testing.T) {
	bothKinds(t, func(s *stage, c kind) {
		c.declare("q")
		c.declare("full", "x-max-length", 0, "x-overflow", "reject-publish")
		tx := c.plain()
		tx.publish(messages("", "full", "before the transaction")...)

		require.NoError(s, tx.SelectTransactions())
		tx.publish(messages("", "q", "a")...)
		require.NoError(s, tx.Commit(s.ctx))
		require.Equal(s, []string{"a"}, c.drain("q"))

		tx.publish(messages("", "full", "b")...)
		s.refused(exchange.PreconditionFailed, "partial tx completion", tx.Commit(s.ctx))
	})
}
