package stomp

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

const (
	// versions lists the versions of the protocol, as a header does.
	versions = "1.0,1.1,1.2"
	// heartbeatMin is the shortest interval to which the gateway agrees.
	heartbeatMin = time.Second
	// loginBodyBytesMax bounds the body of the first frame, which should have none.
	loginBodyBytesMax = 1 << 10
)

// connect reads a new connection's CONNECT, and responds to it. It returns the function that serves the client, or nil
// if it has closed the connection.
func (g *Gateway) connect(pending *gateway.PendingConn) (run func()) {
	defer pending.Leave() // frees its place among the limited number of logins under way
	c := newConn(g, pending.Socket)
	first, from, err := c.readFirst(pending)
	stillOpen := pending.Finish() // stops the login's timeout, which may have closed the connection
	if _, malformed := errors.AsType[*frame.Error](err); malformed && stillOpen {
		g.refuse(c.socket, from, failureOf(err))
		return nil
	}
	if err != nil || !stillOpen {
		gateway.HangUp(c.socket)
		return nil
	}

	if err := c.login(first, from); err != nil {
		g.refuse(c.socket, from, failureOf(err))
		return nil
	}
	return c.run
}

// readFirst completes the TLS handshake, if there is one, and reads the first frame.
func (c *conn) readFirst(pending *gateway.PendingConn) (*frame.Frame, gateway.Origin, error) {
	from, err := c.g.shell.Origin(pending)
	if err != nil {
		return nil, from, err
	}
	c.address = from.Address
	c.reader = frame.Reader{Source: bufio.NewReader(input{c}), BodyBytesMax: loginBodyBytesMax}
	first, err := c.reader.Read()
	return first, from, err
}

// refuse tells a client why it is not admitted, and closes its connection.
func (g *Gateway) refuse(socket net.Conn, from gateway.Origin, why *failure) {
	defer gateway.HangUp(socket)
	g.counts.refusedConnections.Add(1)
	g.shell.Log.Info("the STOMP gateway refuses a client", "address", from.Address, "reason", why)
	_ = socket.SetWriteDeadline(time.Now().Add(gateway.FarewellTimeout)) // if it fails, so does the write
	if _, err := socket.Write(why.frame().Append(nil, frame.V10)); err != nil {
		return
	}
	gateway.Linger(socket) // closing with unread input would reset the connection before the client reads the reason
}

// login negotiates the version and the heartbeats, checks the password, and queues the CONNECTED.
func (c *conn) login(f *frame.Frame, from gateway.Origin) (err error) {
	if f.Command != "CONNECT" && f.Command != "STOMP" {
		return fatal("Illegal command", "the first frame is %.32q, want CONNECT or STOMP", f.Command)
	}
	if c.version, err = negotiate(f); err != nil {
		return err
	}

	header := func(name, fallback string) string {
		value, found := f.Get(name)
		if !found {
			return fallback
		}
		if c.version == frame.V10 { // its clients may put a space behind the colon
			return strings.TrimLeft(value, " ")
		}
		return value
	}
	if c.beatIn, c.beatOut, err = parseHeartbeat(header("heart-beat", "0,0")); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(c.g.shell.Server.Open(), stepTimeout)
	defer cancel()
	c.session, err = c.g.shell.Login(ctx, from, exchange.Credentials{User: header("login", "guest"), Password: header("passcode", "guest")})
	if err != nil {
		return fatal(badConnect, "%.1000s", exchange.AsError(err).Text)
	}

	if err := c.openChannel(ctx, header("host", "/"), header("client-id", "")); err != nil {
		c.session.Close(ctx)
		return fatal(badConnect, "%.1000s", exchange.AsError(err).Text)
	}

	c.outputMemory = c.session.NewAccount()
	c.declaredMemory = c.session.NewHolding()
	c.txMemory = c.session.NewHolding()
	c.id = "session-" + rand.Text()
	c.reader.Version = c.version
	c.reader.BodyBytesMax = c.g.shell.Settings.MessageBytesMax
	c.reply(&frame.Frame{Command: "CONNECTED", Headers: []frame.Header{
		{Name: "server", Value: "vivarium"},
		{Name: "session", Value: c.id},
		{Name: "heart-beat", Value: fmt.Sprintf("%d,%d", c.beatOut.Milliseconds(), c.beatIn.Milliseconds())},
		{Name: "version", Value: c.version.String()},
	}})
	return nil
}

// openChannel opens the virtual host and the connection's channel. The channel has confirms, which receipts need.
func (c *conn) openChannel(ctx context.Context, host, clientID string) error {
	if err := c.session.Open(ctx, c.virtualHost(host), c.address, clientID); err != nil {
		return err
	}
	c.channel = c.session.Channel(c)
	return c.channel.SelectConfirms()
}

// virtualHost returns the virtual host that a header "host" means. Clients put the server's address there by default.
// Any other name must be configured, or a misspelled one would reach the queues of "/".
func (c *conn) virtualHost(host string) string {
	if (host == "localhost" || net.ParseIP(host) != nil) && !c.session.HasVirtualHost(host) {
		return "/"
	}
	return host
}

// negotiate returns the highest version that both sides have.
func negotiate(f *frame.Frame) (frame.Version, error) {
	text, found := f.Get("accept-version")
	if !found {
		return frame.V10, nil
	}
	accepted := strings.Split(strings.ReplaceAll(text, " ", ""), ",")
	for _, v := range []frame.Version{frame.V12, frame.V11, frame.V10} {
		if slices.Contains(accepted, v.String()) {
			return v, nil
		}
	}
	return 0, fatal("Version mismatch", "accept-version is %.64q, and the gateway has %s", text, versions)
}

// parseHeartbeat returns the intervals of the client's heartbeats and of the gateway's. 0 stands for none.
func parseHeartbeat(text string) (in, out time.Duration, _ error) {
	var intervals [2]time.Duration
	first, second, _ := strings.Cut(text, ",")
	for i, number := range []string{first, second} {
		ms, err := parseNumber(frame.Header{Value: number}, 0, math.MaxInt32)
		if err != nil {
			return 0, 0, fatal(badConnect, "header heart-beat is %.64q, want two numbers of milliseconds with a comma between", text)
		}
		if ms > 0 {
			intervals[i] = max(time.Duration(ms)*time.Millisecond, heartbeatMin)
		}
	}
	return intervals[0], intervals[1], nil
}
