package amqp_test

import (
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// TestTutorials runs the six patterns that RabbitMQ's tutorials teach. Each party has a connection of its own.
func TestTutorials(t *testing.T) {
	onBoth(t, func(t *testing.T, addr string) {
		for _, pattern := range []func(*testing.T, string){helloWorld, workQueue, publishSubscribe, routing, topics, remoteCall} {
			pattern(t, addr)
		}
	})
}

// A party is a program of a tutorial.
type party struct {
	*amqp091.Channel
	t    *testing.T
	conn *amqp091.Connection
}

func join(t *testing.T, addr string) party {
	conn := dial(t, url(addr))
	ch, err := conn.Channel()
	require.NoError(t, err)
	return party{ch, t, conn}
}

// queue declares a durable queue, or for the empty name an exclusive one that the server names.
func (p party) queue(name string) string {
	q, err := p.QueueDeclare(name, name != "", false, name == "", false, nil)
	require.NoError(p.t, err)
	return q.Name
}

func (p party) send(exchange, key, body string) {
	require.NoError(p.t, p.Publish(exchange, key, false, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent}))
}

func (p party) consume(queue string, autoAck bool) <-chan amqp091.Delivery {
	deliveries, err := p.Consume(queue, "", autoAck, false, false, false, nil)
	require.NoError(p.t, err)
	return deliveries
}

// subscribe consumes from a temporary queue with a binding for each key.
func (p party) subscribe(exchange, kind string, keys ...string) <-chan amqp091.Delivery {
	require.NoError(p.t, p.ExchangeDeclare(exchange, kind, true, false, false, false, nil))
	queue := p.queue("")
	for _, key := range keys {
		require.NoError(p.t, p.QueueBind(queue, key, exchange, false, nil))
	}
	return p.consume(queue, true)
}

// expect requires that the next deliveries have these bodies, and returns the last.
func expect(t *testing.T, deliveries <-chan amqp091.Delivery, bodies ...string) (d amqp091.Delivery) {
	t.Helper()
	for _, body := range bodies {
		d = receive(t, deliveries)
		require.Equal(t, body, string(d.Body))
	}
	return d
}

func helloWorld(t *testing.T, addr string) {
	sender, receiver := join(t, addr), join(t, addr)
	sender.send("", sender.queue("greetings"), "hello")
	require.NoError(t, sender.conn.Close())
	expect(t, receiver.consume(receiver.queue("greetings"), true), "hello")
}

// workQueue: a busy worker gets no second task, and the task of one that dies goes to the other.
func workQueue(t *testing.T, addr string) {
	boss, slow, fast := join(t, addr), join(t, addr), join(t, addr)
	work := func(p party) <-chan amqp091.Delivery {
		require.NoError(t, p.Qos(1, 0, false))
		return p.consume(p.queue("tasks"), false)
	}
	slowTasks := work(slow)
	boss.send("", "tasks", "long")
	expect(t, slowTasks, "long")
	fastTasks := work(fast)
	for i := range 5 {
		boss.send("", "tasks", fmt.Sprint("short ", i))
	}
	for i := range 5 {
		require.NoError(t, expect(t, fastTasks, fmt.Sprint("short ", i)).Ack(false))
	}
	require.NoError(t, slow.conn.Close())
	again := expect(t, fastTasks, "long")
	require.True(t, again.Redelivered)
	require.NoError(t, again.Ack(false))
}

func publishSubscribe(t *testing.T, addr string) {
	screen, disk := join(t, addr).subscribe("news", "fanout", ""), join(t, addr).subscribe("news", "fanout", "")
	editor := join(t, addr)
	editor.send("news", "", "first")
	editor.send("news", "ignored", "second")
	expect(t, screen, "first", "second")
	expect(t, disk, "first", "second")
}

func routing(t *testing.T, addr string) {
	pager, file := join(t, addr).subscribe("levels", "direct", "error"), join(t, addr).subscribe("levels", "direct", "info", "error")
	service := join(t, addr)
	for _, level := range []string{"debug", "info", "error"} {
		service.send("levels", level, level)
	}
	expect(t, pager, "error")
	expect(t, file, "info", "error")
}

func topics(t *testing.T, addr string) {
	heat := join(t, addr).subscribe("sensors", "topic", "*.heat")
	attic := join(t, addr).subscribe("sensors", "topic", "attic.#", "*.heat")
	house := join(t, addr)
	for _, key := range []string{"heat", "attic", "attic.heat", "cellar.heat.max", "attic.heat.max", "cellar.heat"} {
		house.send("sensors", key, key)
	}
	expect(t, heat, "attic.heat", "cellar.heat")
	expect(t, attic, "attic", "attic.heat", "attic.heat.max", "cellar.heat")
}

func remoteCall(t *testing.T, addr string) {
	server, client := join(t, addr), join(t, addr)
	requests := server.consume(server.queue("squares"), false)
	replyTo := client.queue("")
	replies := client.consume(replyTo, true)
	for n := range 5 {
		id := fmt.Sprint("call ", n)
		require.NoError(t, client.Publish("", "squares", false, false, amqp091.Publishing{ReplyTo: replyTo, CorrelationId: id, Body: fmt.Append(nil, n)}))

		request := receive(t, requests)
		x, err := strconv.Atoi(string(request.Body))
		require.NoError(t, err)
		reply := amqp091.Publishing{CorrelationId: request.CorrelationId, Body: fmt.Append(nil, x*x)}
		require.NoError(t, server.Publish("", request.ReplyTo, false, false, reply))
		require.NoError(t, request.Ack(false))

		require.Equal(t, id, expect(t, replies, fmt.Sprint(n*n)).CorrelationId)
	}
}

// A mutable connection can be made to discard what its client writes.
type mutable struct {
	net.Conn
	muted atomic.Bool
}

func (m *mutable) Write(b []byte) (int, error) {
	if m.muted.Load() {
		return len(b), nil
	}
	return m.Conn.Write(b)
}

// TestHeartbeats has one client fall silent. The server closes that connection and requeues its message. A client that
// has been idle for even longer, but for heartbeats, gets the message.
func TestHeartbeats(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for heartbeats in real time")
	}
	onBoth(t, func(t *testing.T, addr string) {
		beating := func() (party, *mutable) {
			raw, err := net.DialTimeout("tcp", addr, patience)
			require.NoError(t, err)
			t.Cleanup(func() { raw.Close() })
			m := &mutable{Conn: raw}
			conn, err := amqp091.DialConfig(url(addr), amqp091.Config{Heartbeat: 4 * time.Second, Dial: func(_, _ string) (net.Conn, error) { return m, nil }})
			require.NoError(t, err)
			ch, err := conn.Channel()
			require.NoError(t, err)
			return party{ch, t, conn}, m
		}
		idle, _ := beating()
		silent, connection := beating()
		silent.send("", silent.queue("beats"), "held")
		expect(t, silent.consume("beats", false), "held")
		deliveries := idle.consume("beats", true)
		connection.muted.Store(true)
		require.True(t, expect(t, deliveries, "held").Redelivered)
	})
}
