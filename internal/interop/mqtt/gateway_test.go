package mqtt_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/paho"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/websocket"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/zk"
)

func TestVersion5AcrossGateways(t *testing.T) {
	t.Parallel()
	cfg := mqtt.Config{Cluster: startCluster(t)}
	one, two := startGateway(t, cfg), startGateway(t, cfg)
	first := connect(t, one.Addr(), "d", session(hour))
	first.subscribe("a", 2)
	second := connect(t, two.Addr(), "d", session(hour))
	require.True(t, second.connack.SessionPresent)
	require.EqualValues(t, 0x8e, receive(t, first.farewell, "a DISCONNECT").ReasonCode, "session taken over")
	require.NoError(t, two.Shutdown(harness.Context(t)))
	require.EqualValues(t, 0x8b, receive(t, second.farewell, "a DISCONNECT").ReasonCode, "server shutting down")

	pub := connect(t, one.Addr(), "pub")
	pub.send(&paho.Publish{Topic: topic(t, "a"), Payload: []byte("queued"), QoS: 2})
	pub.retain("b", "kept")
	require.NoError(t, one.Shutdown(harness.Context(t)))

	third := connect(t, startGateway(t, cfg).Addr(), "d", session(hour))
	require.True(t, third.connack.SessionPresent)
	require.EqualValues(t, 2, third.expect("queued").QoS)
	third.subscribe("b", 1)
	third.expect("kept")
}

// TestDifferences has the gateway's side of those differences to Mosquitto 2.0.11 that the scripts avoid.
func TestDifferences(t *testing.T) {
	t.Parallel()
	d := connect(t, startGateway(t, mqtt.Config{}).Addr(), "d")

	// MQTT 5, section 3.4.2.1. Mosquitto responds "no matching subscribers". The gateway cannot know who will read.
	ack, err := d.Publish(harness.Context(t), &paho.Publish{Topic: "unheard", QoS: 1})
	require.NoError(t, err)
	require.Zero(t, ack.ReasonCode)

	// Section 3.8.4 lets a server grant less than was asked for. Mosquitto grants a shared subscription QoS 2.
	suback, err := d.Subscribe(harness.Context(t), &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: "$share/g/jobs", QoS: 2}}})
	require.NoError(t, err)
	require.Equal(t, []byte{1}, suback.Reasons)

	// By the same section a subscription replaces one with the same filter. Mosquitto keeps these two options.
	d.subscribeWith(paho.SubscribeOptions{Topic: topic(t, "a"), NoLocal: true, RetainAsPublished: true}, nil)
	d.subscribe("a", 1)
	d.retain("a", "its own")
	require.False(t, d.expect("its own").Retain)
}

func TestVersion5OverEachTransport(t *testing.T) {
	t.Parallel()
	cluster, memory := startCluster(t), zk.NewMemoryNetwork()
	echo := func(name string, conn net.Conn, err error) {
		require.NoError(t, err, name)
		d, err := connectOver(t, conn, name)
		require.NoError(t, err, name)
		d.subscribe(name, 1)
		payload := strings.Repeat(name, 20_000)
		d.publish(name, payload)
		d.expect(payload)
		d.leave()
	}

	gateway := startGateway(t, mqtt.Config{Cluster: cluster, Network: memory, Address: "gateway:1883"})
	conn, err := memory.DialContext(harness.Context(t), "tcp", gateway.Addr())
	echo("memory", conn, err)

	web := httptest.NewTLSServer(websocket.Handler(func(ws *websocket.Conn) {
		ws.PayloadType = websocket.BinaryFrame
		gateway.ServeUpgraded(ws, ws.Request())
	}))
	defer web.Close()
	trusting := &tls.Config{RootCAs: trust(web)}
	cfg, err := websocket.NewConfig("wss://"+web.Listener.Addr().String(), web.URL)
	require.NoError(t, err)
	cfg.Protocol, cfg.TlsConfig = []string{"mqtt"}, trusting
	ws, err := cfg.DialContext(harness.Context(t))
	require.NoError(t, err)
	ws.PayloadType = websocket.BinaryFrame
	echo("WebSocket", ws, nil)

	secured := startGateway(t, mqtt.Config{Cluster: cluster, TLS: &tls.Config{Certificates: web.TLS.Certificates}})
	conn, err = tls.Dial("tcp", secured.Addr(), trusting)
	echo("TLS", conn, err)
}

func trust(server *httptest.Server) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(server.Certificate())
	return pool
}

func TestVersion5Refusals(t *testing.T) {
	t.Parallel()
	const notAuthorized = 0x87
	addr := startGateway(t, mqtt.Config{
		Authenticate: func(_ context.Context, login *mqtt.Login) error {
			if string(login.Password) != "secret" {
				return errors.New("wrong password")
			}
			return nil
		},
		Authorize: func(_ *mqtt.ClientInfo, _ mqtt.Action, name string) bool { return name != "closed" },
	}).Addr()
	d, err := connectOver(t, dial(t, addr), "d")
	require.Error(t, err)
	require.NotNil(t, d.connack, err)
	require.Contains(t, []byte{0x86, notAuthorized}, d.connack.ReasonCode)

	d = connect(t, addr, "d", func(c *paho.Connect, _ *paho.ClientConfig) { c.PasswordFlag, c.Password = true, []byte("secret") })
	suback, err := d.Subscribe(harness.Context(t), &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: "closed"}, {Topic: "open", QoS: 1}}})
	require.NotNil(t, suback, err)
	require.Equal(t, []byte{notAuthorized, 1}, suback.Reasons)
	for qos := byte(1); qos <= 2; qos++ {
		ack, err := d.Publish(harness.Context(t), &paho.Publish{Topic: "closed", QoS: qos})
		require.NotNil(t, ack, err)
		require.EqualValues(t, notAuthorized, ack.ReasonCode)
	}
}
