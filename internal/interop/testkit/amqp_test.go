package testkit

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-stomp/stomp/v3"
	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// rabbit is a connection of amqp091-go, with a channel that has confirms.
type rabbit struct {
	*amqp091.Channel
	t    *testing.T
	conn *amqp091.Connection
}

func connectRabbit(t *testing.T, c *mqtest.Cluster) rabbit {
	conn, err := amqp091.DialConfig(c.AMQPURL(), amqp091.Config{Dial: c.Dial})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.Confirm(false))
	return rabbit{ch, t, conn}
}

// declare binds a queue to the exchange shop, by its name as the key.
func (r rabbit) declare(name string, autoDelete, exclusive bool, arguments amqp091.Table) {
	_, err := r.QueueDeclare(name, !exclusive, autoDelete, exclusive, false, arguments)
	require.NoError(r.t, err)
	require.NoError(r.t, r.QueueBind(name, name, "shop", false, nil))
}

func (r rabbit) publish(key string, bodies ...string) {
	for _, body := range bodies {
		confirm, err := r.PublishWithDeferredConfirm("shop", key, false, false, amqp091.Publishing{Body: []byte(body), Headers: amqp091.Table{"cups": int16(2)}})
		require.NoError(r.t, err)
		require.True(r.t, confirm.Wait())
	}
}

func (r rabbit) get(queue string) amqp091.Delivery {
	d, _, err := r.Get(queue, false)
	require.NoError(r.t, err)
	return d
}

// A restored cluster has the exchanges, queues and bindings, and the messages that nobody has acknowledged. What
// belonged to a connection is gone.
func TestAMQPThroughABackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		original := mqtest.Start(t)
		r := connectRabbit(t, original)
		require.NoError(t, r.ExchangeDeclare("shop", "topic", true, false, false, false, nil))
		r.declare("orders", false, false, nil)
		r.declare("later", false, false, amqp091.Table{"x-message-ttl": 120_000, "x-dead-letter-exchange": "shop", "x-dead-letter-routing-key": "orders"})
		r.declare("exclusive", false, true, nil)
		r.declare("auto-delete", true, false, nil)
		_, err := r.Consume("auto-delete", "", false, false, false, false, nil)
		require.NoError(t, err)
		r.publish("orders", "acknowledged", "held", "ready")
		r.publish("later", "expired")
		require.NoError(t, r.get("orders").Ack(false))
		require.Equal(t, "held", string(r.get("orders").Body))
		time.Sleep(5 * time.Second)
		var file bytes.Buffer
		_, err = backup.Write(t.Context(), original.Connect(), &file, backup.Config{})
		require.NoError(t, err)
		require.NoError(t, r.conn.Close())

		r = connectRabbit(t, mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Backup: &file}))
		r.publish("orders", "new")
		time.Sleep(3 * time.Minute)
		for _, body := range []string{"held", "ready", "new", "expired"} {
			d := r.get("orders")
			require.Equal(t, []any{body, int16(2)}, []any{string(d.Body), d.Headers["cups"]})
		}
		require.Empty(t, r.get("orders").Body)
		for _, name := range []string{"exclusive", "auto-delete"} {
			ch, err := r.conn.Channel()
			require.NoError(t, err)
			_, err = ch.QueueDeclarePassive(name, false, false, false, false, nil)
			require.ErrorContains(t, err, "NOT_FOUND", name)
		}
	})
}

func TestGoStompOnARealPort(t *testing.T) {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{ZookeeperSessionTimeout: 30 * time.Second}}, mqtest.RealPorts())
	conn, err := stomp.Dial("tcp", c.STOMP().Addr())
	require.NoError(t, err)
	require.NoError(t, conn.Send("/queue/orders", "text/plain", []byte("tea"), stomp.SendOpt.Receipt))
	require.NoError(t, conn.Disconnect())
	d := connectRabbit(t, c).get("orders")
	require.Equal(t, "text/plain tea", d.ContentType+" "+string(d.Body))
}
