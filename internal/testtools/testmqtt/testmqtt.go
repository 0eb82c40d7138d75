// Package testmqtt is an MQTT 5 client for tests that run a gateway. It does one thing at a time, at QoS 1, and fails
// the test if the connection breaks.
package testmqtt

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

const ioTimeout = time.Minute

// Client is one connection, which is closed with the test.
type Client struct {
	// Connack is the gateway's response to the CONNECT.
	Connack *packet.Connack

	t        testing.TB
	conn     net.Conn
	reader   packet.Reader
	messages []string // those that came before an awaited response
}

// Connect logs in, without a password if that is empty, and asks for a session that lasts an hour.
func Connect(t testing.TB, conn net.Conn, id, user, password string) *Client {
	t.Helper()
	t.Cleanup(func() { _ = conn.Close() })
	c := &Client{t: t, conn: conn, reader: packet.Reader{Source: conn, Version: packet.V5, FromServer: true}}
	connect := &packet.Connect{ClientID: id, Username: packet.Optional[string]{Value: user, Present: user != ""}}
	connect.Properties.SessionExpiry = packet.Some(uint32(time.Hour / time.Second))
	if password != "" {
		connect.Password = []byte(password)
	}
	c.Connack = exchange[*packet.Connack](c, connect)
	return c
}

// Publish returns the code of the PUBACK.
func (c *Client) Publish(topic, payload string) packet.ReasonCode {
	c.t.Helper()
	return exchange[*packet.Puback](c, &packet.Publish{Topic: topic, Payload: []byte(payload), ID: 1, QoS: 1}).Code
}

// PublishExactlyOnce is Publish with QoS 2. It returns the code of the PUBCOMP.
func (c *Client) PublishExactlyOnce(topic, payload string) packet.ReasonCode {
	c.t.Helper()
	exchange[*packet.Pubrec](c, &packet.Publish{Topic: topic, Payload: []byte(payload), ID: 1, QoS: 2})
	return exchange[*packet.Pubcomp](c, &packet.Pubrel{ID: 1}).Code
}

// Retain is Publish with the retain flag.
func (c *Client) Retain(topic, payload string) packet.ReasonCode {
	c.t.Helper()
	return exchange[*packet.Puback](c, &packet.Publish{Topic: topic, Payload: []byte(payload), ID: 1, QoS: 1, Retain: true}).Code
}

// Disconnect ends the connection, and waits until the gateway has closed it.
func (c *Client) Disconnect() {
	c.t.Helper()
	c.write(&packet.Disconnect{})
	_ = c.conn.SetReadDeadline(time.Now().Add(ioTimeout))
	if _, err := io.Copy(io.Discard, c.conn); err != nil {
		c.t.Fatalf("testmqtt: after a DISCONNECT: %v", err)
	}
}

// Subscribe returns the code of the SUBACK.
func (c *Client) Subscribe(filter string) packet.ReasonCode {
	c.t.Helper()
	return exchange[*packet.Suback](c, &packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: filter, QoS: 1}}}).Codes[0]
}

// Receive returns the next message's topic, a blank and its payload.
func (c *Client) Receive() (message string) {
	c.t.Helper()
	for len(c.messages) == 0 {
		if p := c.read(); p != nil {
			c.t.Fatalf("testmqtt: got a %v for a message: %+v", p.Type(), p)
		}
	}
	message = c.messages[0]
	c.messages = c.messages[1:]
	return message
}

// AwaitDisconnect returns the code with which the gateway ends the connection.
func (c *Client) AwaitDisconnect() packet.ReasonCode {
	c.t.Helper()
	return await[*packet.Disconnect](c).Code
}

func exchange[P packet.Packet](c *Client, request packet.Packet) P {
	c.t.Helper()
	c.write(request)
	return await[P](c)
}

func await[P packet.Packet](c *Client) P {
	c.t.Helper()
	for {
		p := c.read()
		if wanted, ok := p.(P); ok {
			return wanted
		} else if p != nil {
			c.t.Fatalf("testmqtt: got a %v for a %v: %+v", p.Type(), wanted.Type(), p)
		}
	}
}

func (c *Client) write(p packet.Packet) {
	c.t.Helper()
	_ = c.conn.SetWriteDeadline(time.Now().Add(ioTimeout))
	if _, err := c.conn.Write(packet.Append(nil, packet.V5, p)); err != nil {
		c.t.Fatalf("testmqtt: %v: %v", p.Type(), err)
	}
}

// read returns the next packet. If the packet is a message, read stores and acknowledges it, and returns nil.
func (c *Client) read() packet.Packet {
	c.t.Helper()
	_ = c.conn.SetReadDeadline(time.Now().Add(ioTimeout))
	p, err := c.reader.Read()
	if err != nil {
		c.t.Fatalf("testmqtt: %v", err)
	}
	m, ok := p.(*packet.Publish)
	if !ok {
		return p
	}
	c.messages = append(c.messages, m.Topic+" "+string(m.Payload))
	if m.QoS > 0 {
		c.write(&packet.Puback{ID: m.ID})
	}
	return nil
}
