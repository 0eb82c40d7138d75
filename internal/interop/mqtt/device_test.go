package mqtt_test

import (
	"net"
	"testing"
	"time"

	paho5 "github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// A device is a connection of paho.golang, the client for version 5. The test's name is the first part of its client
// identifier and of its topics, so that tests can share a server.
type device struct {
	*paho.Client
	t        *testing.T
	conn     net.Conn
	connack  *paho.Connack
	messages chan *paho.Publish
	farewell chan *paho.Disconnect
}

// An option changes how a device connects.
type option func(*paho.Connect, *paho.ClientConfig)

// session resumes the device's session, and keeps it for so many seconds after the connection.
func session(seconds uint32) option {
	return func(c *paho.Connect, _ *paho.ClientConfig) {
		c.CleanStart, c.Properties.SessionExpiryInterval = false, &seconds
	}
}

// will leaves a will on the test's topic "will".
func will(t *testing.T, payload string, delay uint32) option {
	return func(c *paho.Connect, _ *paho.ClientConfig) {
		c.WillMessage = &paho.WillMessage{Topic: topic(t, "will"), Payload: []byte(payload), QoS: 1}
		c.WillProperties = &paho.WillProperties{WillDelayInterval: &delay}
	}
}

func topic(t *testing.T, name string) string { return harness.Escaped(t.Name()) + "/" + name }

func connect(t *testing.T, addr, name string, options ...option) *device {
	t.Helper()
	d, err := connectOver(t, dial(t, addr), name, options...)
	require.NoError(t, err)
	return d
}

func connectOver(t *testing.T, conn net.Conn, name string, options ...option) (*device, error) {
	d := &device{t: t, conn: conn, messages: make(chan *paho.Publish, 1000), farewell: make(chan *paho.Disconnect, 1)}
	request := &paho.Connect{ClientID: topic(t, name), CleanStart: true, Properties: &paho.ConnectProperties{RequestProblemInfo: true}}
	cfg := paho.ClientConfig{
		Conn: paho5.NewThreadSafeConn(conn), PacketTimeout: patience,
		OnServerDisconnect: func(p *paho.Disconnect) { d.farewell <- p },
		OnPublishReceived: []func(paho.PublishReceived) (bool, error){func(r paho.PublishReceived) (bool, error) {
			d.messages <- r.Packet
			return true, nil
		}},
	}
	for _, change := range options {
		change(request, &cfg)
	}
	t.Cleanup(func() { conn.Close() })
	d.Client = paho.NewClient(cfg)
	var err error
	d.connack, err = d.Connect(harness.Context(t), request)
	return d, err
}

// subscribe subscribes to one of the test's topics.
func (d *device) subscribe(filter string, qos byte) {
	d.t.Helper()
	d.subscribeWith(paho.SubscribeOptions{Topic: topic(d.t, filter), QoS: qos}, nil)
}

func (d *device) subscribeWith(s paho.SubscribeOptions, id *int) {
	d.t.Helper()
	ack, err := d.Subscribe(harness.Context(d.t), &paho.Subscribe{
		Subscriptions: []paho.SubscribeOptions{s}, Properties: &paho.SubscribeProperties{SubscriptionIdentifier: id},
	})
	require.NoError(d.t, err)
	require.Equal(d.t, []byte{s.QoS}, ack.Reasons)
}

// publish publishes to one of the test's topics, at QoS 1.
func (d *device) publish(name, payload string) {
	d.t.Helper()
	d.send(&paho.Publish{Topic: topic(d.t, name), Payload: []byte(payload), QoS: 1})
}

func (d *device) retain(name, payload string) {
	d.t.Helper()
	d.send(&paho.Publish{Topic: topic(d.t, name), Payload: []byte(payload), QoS: 1, Retain: true})
}

func (d *device) send(p *paho.Publish) {
	d.t.Helper()
	_, err := d.Publish(harness.Context(d.t), p)
	require.NoError(d.t, err)
}

// expect requires that the next messages have these payloads, and returns the last. A test shows that a message does
// not come by expecting a later one.
func (d *device) expect(payloads ...string) (last *paho.Publish) {
	d.t.Helper()
	for _, want := range payloads {
		last = receive(d.t, d.messages, want)
		require.Equal(d.t, want, string(last.Payload))
	}
	return last
}

// leave ends the connection with a DISCONNECT.
func (d *device) leave() { require.NoError(d.t, d.Disconnect(&paho.Disconnect{})) }

// drop ends the connection without a DISCONNECT, and returns when the server has noticed.
func (d *device) drop() {
	require.NoError(d.t, d.conn.(*net.TCPConn).CloseWrite())
	receive(d.t, d.Done(), "the server to close")
}

func receive[T any](t *testing.T, from <-chan T, what string) (value T) {
	t.Helper()
	select {
	case value = <-from:
	case <-time.After(patience):
		t.Fatalf("waited %v for: %s", patience, what)
	}
	return value
}
