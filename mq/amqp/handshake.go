package amqp

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// The handshake authenticates a client and negotiates limits, before the client may use channels.
//
// Invariant: until the handshake ends, frames are bounded by loginFrameMax and the login's deadline applies.
//  1. greet reads the protocol header, and sends connection.start.
//  2. credentials reads connection.start-ok, and the brokers check the password.
//  3. tune exchanges connection.tune and connection.tune-ok.
//  4. connection.open selects the virtual host.
//
// During the handshake a connection is "pending": it holds one of a limited number of places, and may be evicted while
// it is silent. Gateway.shell is the part of the gateway that does not depend on the wire protocol.

const (
	// loginFrameMax bounds the frames of a client that has not opened a virtual host, and frameMax those of any other.
	loginFrameMax = 8 << 10
	frameMax      = 128 << 10
	// protocol09 is the header of AMQP 0-9, whose clients get along with 0-9-1.
	protocol09 = "AMQP\x01\x01\x00\x09"
)

// start returns the gateway's first method. Clients choose their behaviour by product and version, so these name the
// RabbitMQ that the gateway stands in for. Celery, for one, decides by them whether its prefetch count is global.
func start() *frame.Start {
	var capabilities amqpfield.Table
	for _, name := range []string{
		"publisher_confirms", "exchange_exchange_bindings", "basic.nack", "consumer_cancel_notify", "connection.blocked",
		"consumer_priorities", "authentication_failure_close", "per_consumer_qos", "direct_reply_to",
	} {
		capabilities = append(capabilities, amqpfield.Entry{Name: name, Value: amqpfield.Bool(true)})
	}
	properties := amqpfield.Table{
		{Name: "capabilities", Value: amqpfield.Nested(capabilities)},
		{Name: "product", Value: amqpfield.String("RabbitMQ")},
		{Name: "platform", Value: amqpfield.String("Go")},
		{Name: "information", Value: amqpfield.String("vivarium, in place of RabbitMQ")},
		{Name: "version", Value: amqpfield.String("4.2.0")},
	}
	return &frame.Start{Minor: 9, Properties: properties.Append(nil), Mechanisms: "PLAIN AMQPLAIN ANONYMOUS", Locales: "en_US"}
}

// A peer is what the handshake has found out about a client.
type peer struct {
	address, name, user string
	// These flags are the client's capabilities authentication_failure_close, consumer_cancel_notify and
	// connection.blocked.
	supportsLoginClose, supportsCancel, supportsBlocked bool

	channelsMax, frameMax int
	heartbeat             time.Duration // zero for none
}

// A handshake leads a connection from its first byte to connection.open-ok.
type handshake struct {
	peer
	g       *Gateway
	pending *gateway.PendingConn
	reader  frame.Reader
	cause   frame.ID             // the client's latest method, which connection.close names as the cause of a refusal
	model   *exchange.Connection // the client's access to exchanges and queues; nil until the login has succeeded
}

// admit runs a new connection's handshake. It returns the function that serves the client, or nil after a refusal.
func (g *Gateway) admit(pending *gateway.PendingConn) (run func()) {
	defer pending.Leave() // frees the place
	h := &handshake{g: g, pending: pending, reader: frame.Reader{Source: pending.Socket, SizeMax: loginFrameMax}}
	err := h.run()
	if err != nil {
		h.refuse(err)
	}
	stillOpen := pending.Finish() // stops the login's timeout
	if stillOpen && err == nil {
		return newConn(g, pending.Socket, h).run
	}
	gateway.HangUp(pending.Socket)
	if h.model != nil {
		g.release(h.model)
	}
	return nil
}

func (h *handshake) run() error {
	from, err := h.g.shell.Origin(h.pending)
	if err != nil {
		return err
	}

	h.address = from.Address
	if err := h.greet(); err != nil {
		return err
	}

	credentials, err := h.credentials()
	if err != nil {
		return err
	}

	h.pending.LoginReceived() // the connection is now safe from eviction
	deadline, _ := h.pending.Context.Deadline()
	ctx, cancel := context.WithDeadline(h.pending.Context, deadline.Add(-gateway.FarewellTimeout)) // leaves time to say why
	defer cancel()
	model, err := h.g.shell.Login(ctx, from, credentials)
	if err != nil {
		return h.failLogin(err)
	}
	h.model = model

	open, err := h.tuneAndAwaitOpen()
	if err != nil {
		return err
	}
	return model.Open(ctx, open.VirtualHost, h.address, h.name)
}

// failLogin returns a refusal of the credentials at once, and any other error of the login only after connection.open.
// Clients take a failure before connection.tune for a wrong password, and then do not try again.
func (h *handshake) failLogin(loginErr error) error {
	if refusal(loginErr).Code == exchange.AccessRefused {
		return loginErr
	}
	if _, err := h.tuneAndAwaitOpen(); err != nil {
		return err
	}
	return loginErr
}

func (h *handshake) tuneAndAwaitOpen() (*frame.Open, error) {
	if err := h.tune(); err != nil {
		return nil, err
	}
	return expect[*frame.Open](h, "opening")
}

// greet answers the protocol header.
func (h *handshake) greet() error {
	protocol, err := h.reader.Protocol()
	if err != nil {
		return err
	}
	if protocol == frame.Protocol || protocol == protocol09 {
		return h.send(start())
	}
	h.g.violations.Add(1)
	h.g.shell.Log.Info("the AMQP gateway refuses a client that does not speak AMQP 0-9-1", "address", h.address, "header", fmt.Sprintf("%q", protocol))
	// The specification has the server respond with the header that it supports, and then close the connection.
	if _, err := h.pending.Socket.Write([]byte(frame.Protocol)); err != nil {
		return errors.ErrUnsupported
	}
	gateway.Linger(h.pending.Socket)
	return errors.ErrUnsupported
}

// credentials reads connection.start-ok.
func (h *handshake) credentials() (c exchange.Credentials, _ error) {
	m, err := expect[*frame.StartOK](h, "starting")
	if err != nil {
		return c, err
	}
	properties, err := decodeTable(m.Properties)
	if err != nil {
		return c, err
	}
	h.name, _ = lookUp(properties, "connection_name").Text()
	capabilities, _ := lookUp(properties, "capabilities").Table()
	h.supportsLoginClose, _ = lookUp(capabilities, "authentication_failure_close").Bool()
	h.supportsCancel, _ = lookUp(capabilities, "consumer_cancel_notify").Bool()
	h.supportsBlocked, _ = lookUp(capabilities, "connection.blocked").Bool()
	c, err = parseLogin(m.Mechanism, m.Response)
	h.user = c.User
	return c, err
}

// lookUp returns a table's value for a name, or the zero Value if the name is missing.
func lookUp(t amqpfield.Table, name string) amqpfield.Value {
	v, _ := t.Get(name)
	return v
}

// parseLogin returns the credentials in a response of SASL. Its errors do not quote the response.
func parseLogin(mechanism, response string) (exchange.Credentials, error) {
	switch mechanism {
	case "PLAIN": // an identity to act as, which RabbitMQ ignores too; the user; the password
		if parts := strings.Split(response, "\x00"); len(parts) == 3 {
			return exchange.Credentials{User: parts[1], Password: parts[2]}, nil
		}
	case "AMQPLAIN": // a table without its size
		t, _ := decodeTable(append(binary.BigEndian.AppendUint32(nil, uint32(len(response))), response...))
		user, hasUser := lookUp(t, "LOGIN").Text()
		if password, hasPassword := lookUp(t, "PASSWORD").Text(); hasUser && hasPassword {
			return exchange.Credentials{User: user, Password: password}, nil
		}
	case "ANONYMOUS": // brokers that take passwords refuse an empty one
		return exchange.Credentials{User: "guest"}, nil
	default:
		return exchange.Credentials{}, exchange.Refuse(exchange.CommandInvalid, "unknown authentication mechanism '%s'", mechanism)
	}
	return exchange.Credentials{}, exchange.Refuse(exchange.AccessRefused, "the response of mechanism %s is malformed", mechanism)
}

// tune negotiates the limits.
func (h *handshake) tune() error {
	if err := h.send(&frame.Tune{ChannelMax: uint16(h.g.channelsMax), FrameMax: frameMax, Heartbeat: uint16(h.g.heartbeat / time.Second)}); err != nil {
		return err
	}
	m, err := expect[*frame.TuneOK](h, "tuning")
	if err != nil {
		return err
	}
	if err := checkNegotiated("frame_max", m.FrameMax, frame.SizeMin, frameMax); err != nil {
		return err
	}
	h.channelsMax = int(m.ChannelMax)
	h.frameMax = int(m.FrameMax)
	h.heartbeat = time.Duration(m.Heartbeat) * time.Second
	return checkNegotiated("channel_max", uint32(m.ChannelMax), 1, uint32(h.g.channelsMax))
}

func checkNegotiated(name string, value, least, most uint32) error {
	switch {
	case value == 0:
		return exchange.Refuse(exchange.NotAllowed, "negotiated %s = 0 (no limit) is higher than the maximum allowed value (%d)", name, most)
	case value > most:
		return exchange.Refuse(exchange.NotAllowed, "negotiated %s = %d is higher than the maximum allowed value (%d)", name, value, most)
	case value < least:
		return exchange.Refuse(exchange.NotAllowed, "negotiated %s = %d is lower than the minimum allowed value (%d)", name, value, least)
	}
	return nil
}

func (h *handshake) send(m frame.Method) error {
	var w frame.Writer
	w.Method(0, m)
	_, err := h.pending.Socket.Write(w.Swap(nil))
	return err
}

// next returns the client's next method, and skips heartbeats.
func (h *handshake) next() (frame.Method, error) {
	h.cause = noMethod
	for {
		switch f, err := h.reader.Read(); {
		case err != nil:
			return nil, err
		case f.Channel == 0 && f.Type == frame.TypeMethod:
			return h.reader.Method(f)
		case f.Channel != 0 || f.Type != frame.TypeHeartbeat:
			return nil, unexpectedFrame("%v", f)
		}
	}
}

// expect returns the client's next method, which must be an M. state is what the reply text calls this step.
func expect[M frame.Method](h *handshake, state string) (none M, _ error) {
	m, err := h.next()
	if err != nil {
		return none, err
	}
	h.cause = frame.IDOf(m)
	switch m := m.(type) {
	case M:
		return m, nil
	case *frame.Close:
		return none, errors.Join(errClosed, h.send(frame.CloseOK))
	}
	return none, unexpectedMethod(state)
}

// refuse tells the client why the handshake has failed, unless the connection itself has.
func (h *handshake) refuse(err error) {
	if !isRefusal(err) {
		return
	}
	e := refusal(err)
	h.g.report(&h.peer, e)
	if e.Code == exchange.AccessRefused && !h.supportsLoginClose {
		return // the specification has the server hang up on a failed login
	}
	_ = h.pending.Socket.SetDeadline(time.Now().Add(gateway.FarewellTimeout)) // if it fails, so does the write
	if h.send(closeMethod(e, h.cause)) != nil {
		return
	}
	if m, _ := h.next(); m != frame.CloseOK { // discard further input, or TCP's reset could hide the refusal
		gateway.Linger(h.pending.Socket)
	}
}
