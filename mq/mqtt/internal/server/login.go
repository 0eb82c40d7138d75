package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"time"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A backend is all that the gateway has for the life of one ZooKeeper session; connections end with it. A PendingConn
// is a socket whose client has not logged in yet, and which may be evicted or time out.

// clientIDBytesMax bounds a client id, which each of the client's records repeats.
const clientIDBytesMax = 1024

// login reads the CONNECT, authenticates the client, and assigns the connection to the current backend.
func (g *Gateway) login(c *conn, pending *gateway.PendingConn) (*packet.Connect, error) {
	p, err := g.readConnect(c, pending)
	stillOpen := pending.Finish() // the login's timeout may have closed the socket
	if err != nil {
		return nil, err
	}
	if !stillOpen {
		return nil, net.ErrClosed
	}

	c.b, err = g.awaitBackend()
	return p, err
}

// readConnect completes the TLS handshake, and returns the CONNECT if the client may connect.
func (g *Gateway) readConnect(c *conn, pending *gateway.PendingConn) (*packet.Connect, error) {
	from, err := pending.Origin()
	if gateway.IsRefusedTLS(err) {
		g.log.Warn("the TLS handshake of an MQTT client has failed", "address", from.Address, "err", err,
			"cure", "check that the client uses TLS, and that each side trusts the other's certificate")
		g.counts.refusedConnections.Add(1)
	}
	if err != nil {
		return nil, err
	}
	c.info = ClientInfo{Address: from.Address, Gateway: g.name, Since: time.Now()}
	c.transportBytes = from.TransportBytes()

	// The user is not known yet, so a common budget bounds the memory of CONNECTs. Decoding needs packetCopies copies.
	account := g.loginBudget.CommonAccount()
	defer account.Close()
	c.reader.Reserve = func(size int) error { return account.Await(pending.Context, packetCopies*size) }
	first, err := c.reader.Read()
	if err != nil {
		return nil, err
	}
	p := first.(*packet.Connect) // the reader accepts no other first packet

	pending.LoginReceived()
	c.loginEpoch = g.loginEpoch.Load() // a call of Disconnect during the login raises the epoch, and voids the login
	g.negotiate(c, p)
	if err := g.authenticate(pending.Context, c, p, from); err != nil {
		return nil, err
	}

	// Mosquitto's bridges announce their state by such a will. It is discarded, since a refusal would lock them out.
	if p.Will != nil && isBridgeState(p.Will.Topic) {
		p.Will = nil
	}
	if p.Will != nil && !g.cfg.allows(&c.info, Publish, p.Will.Topic) {
		return nil, refusal(packet.NotAuthorized, "the client may not publish its will")
	}

	// The packet may now wait long for its CONNACK, and no budget counts these fields.
	p.Password = nil
	p.Properties.User = nil
	return p, nil
}

// negotiate sets the connection's options to what the client asks for, within the gateway's limits.
func (g *Gateway) negotiate(c *conn, p *packet.Connect) {
	c.bridge = p.Bridge
	c.keepAlive = time.Duration(p.KeepAlive) * time.Second
	// Only version 5 can tell the client of another keep-alive. 0 asks for none, and gets the limit.
	if limit := g.cfg.KeepAliveMax.Truncate(time.Second); limit > 0 && p.Version == packet.V5 {
		c.keepAlive = min(cmp.Or(c.keepAlive, limit), limit)
	}

	props := &p.Properties
	c.limits = session.Limits{
		Version:        p.Version,
		Window:         min(int(cmp.Or(props.ReceiveMaximum, math.MaxUint16)), g.cfg.InFlightMax),
		PacketBytesMax: int(min(cmp.Or(props.MaximumPacketSize, packet.SizeMax), packet.SizeMax)),
		AliasesMax:     int(props.TopicAliasMaximum),
	}
}

// authenticate establishes the client's id and user in c.info, or refuses the client.
func (g *Gateway) authenticate(ctx context.Context, c *conn, p *packet.Connect, from gateway.Origin) error {
	switch {
	case !g.cfg.Endpoint.Admits(from):
		return refusal(packet.NotAuthorized, "a client on another machine needs TLS and a login, unless the gateway has AllowInsecure")
	case len(p.ClientID) > clientIDBytesMax:
		return refusal(packet.ClientIdentifierNotValid, "the client id has more than %d bytes", clientIDBytesMax)
	case p.Properties.AuthMethod != "":
		return refusal(packet.BadAuthenticationMethod, "the gateway has no enhanced authentication")
	}

	c.info.ID = p.ClientID
	c.info.User = p.Username.Value
	c.info.Version = int(p.Version)
	if p.ClientID == "" {
		c.info.ID = rand.Text()[:23] // MQTT requires every server to accept ids of this length
	}
	c.sender = []byte(c.info.ID)

	if g.cfg.Authenticate == nil {
		return nil
	}
	login := Login{ClientID: c.info.ID, User: c.info.User, Password: p.Password, TLS: from.TLS, Address: from.Address}
	if err := g.cfg.Authenticate(ctx, &login); err != nil {
		return errors.Join(refusal(packet.NotAuthorized, "the login is refused"), err)
	}
	c.info.User = login.User
	return nil
}

// awaitBackend returns the current backend, for which it waits up to stepTimeout.
func (g *Gateway) awaitBackend() (*backend, error) {
	if b, err := g.backends.Current(); err == nil { // the usual case needs no timer
		return b, nil
	}

	ctx, cancel := context.WithTimeout(g.server.Open(), stepTimeout)
	defer cancel()
	b, err := g.backends.Await(ctx)
	if err != nil {
		return nil, refusal(packet.ServerUnavailable, "the gateway is not connected to its cluster")
	}
	return b, nil
}

// refuse closes a connection that was not accepted. If err is a *packet.Error, the client first gets it in a CONNACK.
func (g *Gateway) refuse(c *conn, err error) {
	defer gateway.HangUp(c.socket)
	e, ok := errors.AsType[*packet.Error](err)
	if !ok {
		g.log.Debug("an MQTT connection has ended before its login", "address", c.info.Address, "err", err)
		return
	}

	g.counts.refusedConnections.Add(1)
	if e.Code == packet.PacketTooLarge {
		g.limits.Reached("size of a CONNECT", c.reader.SizeMax, c.info.User, "reason", e.Text)
	}

	level := slog.LevelInfo // a limit has its own warning
	if e.Code == packet.NotAuthorized {
		level = slog.LevelWarn
	}

	g.log.Log(g.ctx, level, "the MQTT gateway refuses a client", "client", c.info.ID, "user", fmt.Sprintf("%.256s", c.info.User), "address", c.info.Address, "reason", err)
	p := &packet.Connack{Code: e.Code}
	switch e.Code {
	case packet.ServerBusy, packet.ServerShuttingDown, packet.SessionTakenOver:
		p.Code = packet.ServerUnavailable
	case packet.MalformedPacket, packet.ProtocolError, packet.PacketTooLarge, packet.TopicNameInvalid:
		if c.reader.Version != packet.V5 { // earlier versions have no code for these
			return
		}
	}
	c.limits.Version = c.reader.Version
	_ = c.socket.SetWriteDeadline(time.Now().Add(gateway.FarewellTimeout))
	_, _ = c.socket.Write(encodeWithReason(p, &p.Properties, e.Text, c.limits)) // the client may have gone
}
