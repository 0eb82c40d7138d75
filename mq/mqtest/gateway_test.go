package mqtest_test

import (
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func TestMQTTInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		routed := mqtt.Config{Routes: []mqtt.Route{{Filter: "rooms/#", Topic: "rooms"}}}
		var devices []*testmqtt.Client
		for _, gateway := range []*mqtt.Gateway{c.MQTT(routed), c.MQTT(routed)} {
			conn, err := c.Network.DialContext(t.Context(), "tcp", gateway.Addr())
			require.NoError(t, err)
			devices = append(devices, testmqtt.Connect(t, conn, gateway.Addr(), "", ""))
		}
		devices[0].Subscribe("rooms/+")
		time.Sleep(10 * time.Minute) // the cluster enters idle mode
		require.Zero(t, devices[1].Publish("rooms/attic", "31"))
		require.Equal(t, "rooms/attic 31", devices[0].Receive())
		require.Equal(t, []string{"31"}, mqtest.Values(c.Records("rooms")))
	})
}

func TestMQTTOnARealPort(t *testing.T) {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{ZookeeperSessionTimeout: 30 * time.Second}}, mqtest.RealPorts())
	conn, err := net.Dial("tcp", c.MQTT().Addr())
	require.NoError(t, err)
	device := testmqtt.Connect(t, conn, "fan", "", "")
	device.Subscribe("fans/#")
	c.ProduceRecords(&mq.Record{Topic: "mqtt.messages", Key: []byte("fans/attic"), Value: []byte("on")})
	require.Equal(t, "fans/attic on", device.Receive())
}

func TestAMQPAndSTOMPInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		require.Equal(t, "amqp://guest:guest@amqp-1:5672/%2F", c.AMQPURL())
		require.Equal(t, "stomp-1:61613", c.STOMP().Addr())
		conn, err := c.Dial("tcp", "amqp-1:5672")
		require.NoError(t, err)
		client := testamqp.Connect(t, conn, "guest", "guest")
		client.Declare("orders")
		client.Consume("orders")
		time.Sleep(90 * time.Second) // the cluster enters idle mode
		conn, err = c.Dial("tcp", "stomp-1:61613")
		require.NoError(t, err)
		defer conn.Close()
		_, err = conn.Write([]byte("CONNECT\n\n\x00SEND\ndestination:/queue/orders\n\ntea\x00"))
		require.NoError(t, err)
		require.Equal(t, "tea", client.Receive())
	})
}

// hintCounter counts what a test logs about AMQPURL.
type hintCounter struct {
	testing.TB
	hints int
}

func (h *hintCounter) Logf(format string, _ ...any) {
	if strings.Contains(format, "AMQPURL") {
		h.hints++
	}
}

func TestSecondAMQPURLSaysThatItStartsAGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &hintCounter{TB: t}
		c := mqtest.Start(log, mq.ClusterConfig{Brokers: 1, Servers: 1})
		first := c.AMQPURL()
		require.Zero(t, log.hints)
		require.NotEqual(t, first, c.AMQPURL())
		require.Equal(t, 1, log.hints)
	})
}
