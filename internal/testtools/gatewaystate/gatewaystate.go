// Package gatewaystate gives the gateways stored state of each kind, and checks that state later. Tests use it to show
// that what one release has stored opens with the next.
package gatewaystate

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
)

// Gateways are the addresses of two gateways of one cluster, and the way to reach them.
type Gateways struct {
	MQTT, AMQP string
	Dial       func(network, address string) (net.Conn, error)
}

// Populate stores an MQTT session with an unread message, a retained message, and an AMQP exchange with a bound queue
// that holds two messages. The session lasts an hour.
func (g Gateways) Populate(t testing.TB) {
	t.Helper()
	display := g.connectMQTT(t, "display")
	require.EqualValues(t, 1, display.Subscribe("rooms/#"))
	display.Disconnect()

	sensor := g.connectMQTT(t, "sensor")
	require.Equal(t, packet.Success, sensor.Publish("rooms/attic", "30"))
	require.Equal(t, packet.Success, sensor.Retain("doors/front", "shut"))
	sensor.Disconnect()

	shop := g.connectAMQP(t)
	shop.Do(&frame.ExchangeDeclare{Exchange: "shop", Type: "topic", Durable: true}, frame.ExchangeDeclareOK)
	shop.Declare("orders")
	shop.Do(&frame.QueueBind{Queue: "orders", Exchange: "shop", Key: "order.*"}, frame.QueueBindOK)
	shop.Publish("shop", "order.tea", "tea")
	shop.Publish("shop", "order.cake", "cake")
	shop.Close()
}

// Check fails the test unless all that Populate has stored is there and works. It consumes the messages.
func (g Gateways) Check(t testing.TB) {
	t.Helper()
	display := g.connectMQTT(t, "display")
	require.True(t, display.Connack.SessionPresent)
	require.Equal(t, "rooms/attic 30", display.Receive())

	sensor := g.connectMQTT(t, "sensor")
	require.Equal(t, packet.Success, sensor.Publish("rooms/cellar", "12"))
	require.Equal(t, "rooms/cellar 12", display.Receive())
	require.EqualValues(t, 1, sensor.Subscribe("doors/#"))
	require.Equal(t, "doors/front shut", sensor.Receive())

	shop := g.connectAMQP(t)
	shop.Publish("shop", "order.jam", "jam")
	shop.Consume("orders")
	require.Equal(t, []string{"tea", "cake", "jam"}, []string{shop.Receive(), shop.Receive(), shop.Receive()})
	shop.Close()
}

func (g Gateways) connectMQTT(t testing.TB, id string) *testmqtt.Client {
	t.Helper()
	conn, err := g.Dial("tcp", g.MQTT)
	require.NoError(t, err)
	return testmqtt.Connect(t, conn, id, "", "")
}

func (g Gateways) connectAMQP(t testing.TB) *testamqp.Client {
	t.Helper()
	conn, err := g.Dial("tcp", g.AMQP)
	require.NoError(t, err)
	return testamqp.Connect(t, conn, "guest", "guest")
}
