// Package testamqp is an AMQP 0-9-1 client for tests that run a gateway. It does one thing at a time, and fails the
// test if the connection breaks or the gateway sends something unexpected.
package testamqp

import (
	"bytes"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
)

const ioTimeout = 2 * time.Minute

// Client is one connection, which is closed with the test.
type Client struct {
	Conn    net.Conn
	Channel uint16 // the one that methods are sent on: 0 at first, and 1 after Connect
	// FrameMax bounds the frames that the client sends and takes. Open asks for it, and for Heartbeat.
	FrameMax  int
	Heartbeat uint16

	t          testing.TB
	reader     frame.Reader
	confirming bool
}

// Received is a method from the gateway, with its content if it has one.
type Received struct {
	Channel    uint16
	Method     frame.Method
	Properties []byte
	Body       string
}

func (r Received) String() string {
	return fmt.Sprintf("%v %+v on channel %d", frame.IDOf(r.Method), r.Method, r.Channel)
}

// New returns a client that has sent nothing.
func New(t testing.TB, conn net.Conn) *Client {
	t.Cleanup(func() { _ = conn.Close() })
	return &Client{Conn: conn, FrameMax: 128 << 10, t: t, reader: frame.Reader{Source: conn}}
}

// Connect logs in to the virtual host "/", and opens channel 1.
func Connect(t testing.TB, conn net.Conn, user, password string) *Client {
	t.Helper()
	c := New(t, conn)
	if refusal := c.Open(Plain(user, password), "/"); refusal != nil {
		t.Fatalf("testamqp: the gateway refuses the connection: %+v", refusal)
	}
	c.OpenChannel(1)
	return c
}

// Plain returns a login by the mechanism PLAIN, of a client with the usual capabilities.
func Plain(user, password string) *frame.StartOK {
	// The properties are a field table, encoded by hand. An entry is the name's length, the name, a type ('t' for a
	// boolean, 'F' for a table) and the value. The entry "capabilities" takes 18 bytes before its nested entries.
	var capabilities []byte
	for _, name := range []string{"authentication_failure_close", "connection.blocked", "consumer_cancel_notify"} {
		capabilities = fmt.Appendf(capabilities, "%c%st\x01", len(name), name)
	}
	properties := fmt.Appendf(nil, "\x00\x00\x00%c\x0ccapabilitiesF\x00\x00\x00%c%s", 18+len(capabilities), len(capabilities), capabilities)
	return &frame.StartOK{Properties: properties, Mechanism: "PLAIN", Response: "\x00" + user + "\x00" + password, Locale: "en_US"}
}

// Open makes the handshake. It returns the gateway's refusal, or nil.
func (c *Client) Open(login *frame.StartOK, virtualHost string) *frame.Close {
	c.t.Helper()
	c.Write([]byte(frame.Protocol))
	Expect[*frame.Start](c)
	c.Send(login)
	response := c.Next()
	if tune, ok := response.Method.(*frame.Tune); ok {
		c.Send(&frame.TuneOK{ChannelMax: tune.ChannelMax, FrameMax: uint32(c.FrameMax), Heartbeat: c.Heartbeat}, &frame.Open{VirtualHost: virtualHost})
		response = c.Next()
	}
	if refusal, ok := response.Method.(*frame.Close); ok {
		return refusal
	}
	as[*frame.OpenOK](c, response)
	return nil
}

// OpenChannel opens a channel, and makes it the client's Channel.
func (c *Client) OpenChannel(channel uint16) {
	c.t.Helper()
	c.Channel = channel
	c.confirming = false
	Call[*frame.ChannelOpenOK](c, &frame.ChannelOpen{})
}

// Write sends bytes as they are.
func (c *Client) Write(b []byte) {
	c.t.Helper()
	_ = c.Conn.SetWriteDeadline(time.Now().Add(ioTimeout)) // if it fails, so does the write
	if _, err := c.Conn.Write(b); err != nil {
		c.t.Fatalf("testamqp: %v", err)
	}
}

// Send sends methods in one write.
func (c *Client) Send(methods ...frame.Method) {
	c.t.Helper()
	var w frame.Writer
	for _, m := range methods {
		w.Method(c.Channel, m)
	}
	c.Write(w.Swap(nil))
}

// SendMessage sends a publication, and does not wait. The properties are encoded, or nil.
func (c *Client) SendMessage(m *frame.Publish, properties []byte, body string) {
	c.t.Helper()
	var w frame.Writer
	w.Method(c.Channel, m)
	w.Header(c.Channel, len(body), properties)
	for rest := []byte(body); len(rest) > 0; {
		rest = w.Body(c.Channel, rest, c.FrameMax)
	}
	c.Write(w.Swap(nil))
}

// ReadFrame returns the next frame, which may be a heartbeat, or the error that ends the connection.
func (c *Client) ReadFrame() (frame.Frame, error) {
	_ = c.Conn.SetReadDeadline(time.Now().Add(ioTimeout)) // if it fails, so does the read
	c.reader.SizeMax = c.FrameMax - frame.Overhead
	f, err := c.reader.Read()
	f.Payload = bytes.Clone(f.Payload)
	return f, err
}

func (c *Client) nextFrame(want frame.Type) frame.Frame {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < ioTimeout; {
		f, err := c.ReadFrame()
		c.check(err)
		if f.Type == want {
			return f
		}
		if f.Type != frame.TypeHeartbeat {
			c.t.Fatalf("testamqp: got a frame of type %d, want type %d", f.Type, want)
		}
	}
	c.t.Fatalf("testamqp: got only heartbeats for %v", ioTimeout)
	return frame.Frame{}
}

func (c *Client) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("testamqp: %v", err)
	}
}

// Next returns the next method of any channel.
func (c *Client) Next() Received {
	c.t.Helper()
	f := c.nextFrame(frame.TypeMethod)
	m, err := new(frame.Reader).Method(f)
	c.check(err)
	r := Received{Channel: f.Channel, Method: m}
	switch m.(type) {
	case *frame.Deliver, *frame.GetOK, *frame.Return:
		header, err := c.nextFrame(frame.TypeHeader).Header()
		c.check(err)
		var body []byte
		for uint64(len(body)) < header.BodySize {
			body = append(body, c.nextFrame(frame.TypeBody).Payload...)
		}
		r.Properties = header.Properties
		r.Body = string(body)
	}
	return r
}

func as[M frame.Method](c *Client, r Received) M {
	c.t.Helper()
	m, ok := r.Method.(M)
	if !ok {
		c.t.Fatalf("testamqp: got %v, want a %T", r, m)
	}
	return m
}

// Expect returns the next method, which must be an M.
func Expect[M frame.Method](c *Client) M {
	c.t.Helper()
	return as[M](c, c.Next())
}

// Call sends a method and returns the next one, which must be an M.
func Call[M frame.Method](c *Client, request frame.Method) M {
	c.t.Helper()
	c.Send(request)
	return Expect[M](c)
}

// Do sends a method whose response has no arguments, and awaits that.
func (c *Client) Do(request frame.Method, response frame.ID) {
	c.t.Helper()
	if got := Call[frame.ID](c, request); got != response {
		c.t.Fatalf("testamqp: got %v, want %v", got, response)
	}
}

// Declare declares a durable queue, and returns the number of its messages.
func (c *Client) Declare(queue string) int {
	c.t.Helper()
	return int(Call[*frame.QueueDeclareOK](c, &frame.QueueDeclare{Queue: queue, Durable: true}).Messages)
}

// Publish sends a message and awaits its confirm. The test fails if a delivery arrives on the connection first.
func (c *Client) Publish(exchange, key, body string) {
	c.t.Helper()
	if !c.confirming {
		c.Do(&frame.ConfirmSelect{}, frame.ConfirmSelectOK)
		c.confirming = true
	}
	c.SendMessage(&frame.Publish{Exchange: exchange, Key: key}, nil, body)
	Expect[*frame.Ack](c)
}

// Consume starts a consumer whose tag is the queue's name.
func (c *Client) Consume(queue string) {
	c.t.Helper()
	Call[*frame.ConsumeOK](c, &frame.Consume{Queue: queue, Consumer: queue})
}

// Receive acknowledges the next delivery, and returns its body.
func (c *Client) Receive() string {
	c.t.Helper()
	r := c.Next()
	c.Send(&frame.Ack{Tag: as[*frame.Deliver](c, r).Tag})
	return r.Body
}

// Close closes the connection by its handshake. It passes over what the gateway has sent before.
func (c *Client) Close() {
	c.t.Helper()
	c.Channel = 0
	c.Send(&frame.Close{Code: 200})
	for c.Next().Method != frame.CloseOK {
	}
	_ = c.Conn.Close()
}
