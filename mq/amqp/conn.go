package amqp

import (
	"context"
	"errors"
	"net"
	"os"
	"time"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// releaseTimeout is how long the end of a connection or channel waits for the cluster.
const releaseTimeout = 30 * time.Second

// noMethod is the cause of an error that no method of the client has provoked.
const noMethod frame.ID = 0

var (
	errClosed = errors.New("the connection is closed")
	errLost   = exchange.Refuse(exchange.ConnectionForced, "the gateway has lost its connection to the cluster")
)

// conn is a client's connection after its handshake. One goroutine reads frames and turns them into calls of the model:
// the exchanges and queues of package exchange. Another goroutine writes the outbox to the socket.
//
// An error closes only its channel if it can, and otherwise the connection. The gateway then releases the client's
// state in the model, sends connection.close, and ignores frames until connection.close-ok.
type conn struct {
	peer   // what the handshake has found out about the client
	g      *Gateway
	socket net.Conn
	model  *exchange.Connection
	out    *outbox
	ctx    context.Context // bounds the calls of the model
	cancel context.CancelCauseFunc

	// turn is a lock that serializes the calls of the model, and guards the fields below. The reading goroutine holds
	// it except while it waits for input, and only then can other goroutines close a channel or the connection. It is a
	// Go channel because a mutex would not be fair to those goroutines.
	turn          chan struct{}
	reader        frame.Reader
	channels      map[uint16]*channel
	closing       bool             // only the closing handshake is left
	intake        *exchange.Intake // counts the memory of read buffers and incomplete messages
	channelMemory exchange.Holding // counts the memory of the open channels
	blocking      blocking         // tells the client when the cluster takes no more publications
}

func newConn(g *Gateway, socket net.Conn, h *handshake) *conn {
	c := &conn{peer: h.peer, g: g, socket: socket, model: h.model, reader: h.reader, channels: map[uint16]*channel{}}
	c.turn = make(chan struct{}, 1)
	c.ctx, c.cancel = context.WithCancelCause(g.waiting)
	c.intake = c.model.NewIntake(c.ctx)
	c.channelMemory = c.model.NewHolding()
	c.reader.Source = c
	c.reader.SizeMax = c.frameMax
	c.reader.Buffers = readBuffers{c.intake}
	c.out = newOutbox(socket, c.frameMax, c.model.NewAccount(), c.model.Resume)
	c.out.reply(0, &frame.OpenOK{})
	return c
}

// run serves the client until the connection has ended.
func (c *conn) run() {
	c.takeTurn()
	written := make(chan struct{})
	go func() {
		defer close(written)
		c.write()
	}()

	// Three events end the connection from outside: the gateway's Close, its Shutdown, and a failure in the model.
	defer context.AfterFunc(c.g.shell.Context, func() { gateway.HangUp(c.socket) })()
	defer context.AfterFunc(c.g.shell.Server.Open(), func() { c.failInTurn(errShutdown) })()
	defer context.AfterFunc(c.model.Context(), func() {
		cause := c.model.Cause(errLost)
		c.cancel(cause)
		c.failInTurn(cause)
	})()

	err := c.handleFrames()
	closeSent := c.closing
	if !closeSent { // the socket has failed
		c.noteTimeout(err, "missed heartbeats")
		gateway.HangUp(c.socket)
		c.releaseModel()
	}
	c.yieldTurn()

	c.out.end()
	<-written
	if closeSent && err != nil { // the client may not have read the close yet
		gateway.Linger(c.socket)
	}
	gateway.HangUp(c.socket)
}

// failInTurn is fail for a goroutine that does not hold the turn.
func (c *conn) failInTurn(e *exchange.Error) {
	c.inTurn(func() { c.fail(e, noMethod) })
}

func (c *conn) takeTurn()  { c.turn <- struct{}{} }
func (c *conn) yieldTurn() { <-c.turn }

func (c *conn) inTurn(fn func()) {
	c.takeTurn()
	defer c.yieldTurn()
	fn()
}

// write empties the outbox until it ends. After a failure reading goes on for a moment, for the client's last
// publications and acknowledgements.
func (c *conn) write() {
	err := c.out.run(c.heartbeat / 2)
	if err == nil {
		return
	}
	c.noteTimeout(err, "it does not read")
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.model.Reached(gateway.UnreadLimit, int(writeTimeout.Seconds()))
	}

	select {
	case <-c.ctx.Done():
	case <-time.After(gateway.FarewellTimeout):
	}
	c.cancel(errClosed)
	gateway.HangUp(c.socket)
}

func (c *conn) noteTimeout(err error, reason string) {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.g.timeouts.Add(1)
		c.g.shell.Log.Info("the AMQP gateway disconnects a client", "address", c.address, "user", c.user, "reason", reason)
	}
}

// Read reads the socket for the frame reader, and gives up the turn meanwhile. The time that the gateway spends on
// other things does not count against the client's heartbeats.
func (c *conn) Read(p []byte) (int, error) {
	if c.heartbeat > 0 && !c.closing {
		_ = c.socket.SetReadDeadline(time.Now().Add(2 * c.heartbeat)) // if it fails, so does the read
	}
	c.intake.BeginRead()
	defer c.intake.EndRead()
	c.yieldTurn()
	defer c.takeTurn()
	return c.socket.Read(p)
}

// handleFrames handles frames until the closing handshake is over, or no further frame can be read.
func (c *conn) handleFrames() error {
	for {
		f, err := c.reader.Read()
		if err != nil {
			if isRefusal(err) {
				c.fail(refusal(err), noMethod)
			}
			return err
		}
		if c.closing {
			if over := c.handleClosing(f); over {
				return nil
			}
			continue
		}

		cause, err := c.handle(f)
		if err != nil {
			c.failChannelOrConn(f.Channel, err, cause)
			continue
		}
		if err := c.out.awaitSpace(c.ctx); err != nil {
			c.failChannelOrConn(f.Channel, err, cause)
		}
	}
}

// handle handles a frame. With an error it returns the method that has caused it, or noMethod.
func (c *conn) handle(f frame.Frame) (frame.ID, error) {
	if f.Type == frame.TypeHeartbeat && f.Channel == 0 {
		return noMethod, nil
	}
	isContent := f.Type == frame.TypeHeader || f.Type == frame.TypeBody
	onWrongChannel := f.Type == frame.TypeHeartbeat || (isContent && f.Channel == 0)
	ch := c.channels[f.Channel]
	switch {
	case onWrongChannel:
		return noMethod, unexpectedFrame("%v", f)
	case isContent && ch != nil && ch.closing: // the rest of a message that is being discarded
		return noMethod, nil
	case ch != nil && ch.content.message != nil: // a basic.publish awaits its content
		return frame.IDOf(&frame.Publish{}), ch.assemble(f)
	case isContent:
		return noMethod, unexpectedFrame("expected method frame, got non method frame instead")
	}
	return c.handleMethod(f, ch)
}

// handleMethod is handle for a method frame. ch is nil if the frame's channel is not open.
func (c *conn) handleMethod(f frame.Frame, ch *channel) (frame.ID, error) {
	m, err := c.reader.Method(f)
	if e, ok := errors.AsType[*frame.Error](err); ok {
		return e.Method, e
	}
	switch {
	case f.Channel == 0:
		err = c.handleConnectionMethod(m)
	case ch == nil:
		err = c.openChannel(f.Channel, m)
	case ch.closing:
		ch.handleClosing(m)
	default:
		err = ch.handle(m)
	}
	return frame.IDOf(m), err
}

// handleConnectionMethod handles a method on channel 0.
func (c *conn) handleConnectionMethod(m frame.Method) error {
	switch m.(type) {
	case *frame.Close:
		c.close(frame.CloseOK)
	case *frame.UpdateSecret: // it renews a token; a password does not expire
		c.out.reply(0, frame.UpdateSecretOK)
	default:
		return unexpectedMethod("running")
	}
	return nil
}

// handleClosing reports whether a frame ends the closing handshake.
func (c *conn) handleClosing(f frame.Frame) bool {
	if f.Type != frame.TypeMethod || f.Channel != 0 {
		return false
	}
	m, _ := c.reader.Method(f)
	if _, crossed := m.(*frame.Close); crossed { // both sides have sent connection.close at once
		c.out.reply(0, frame.CloseOK)
		return c.out.overfull() // a client that repeats the close without reading must not grow the outbox
	}
	return m == frame.CloseOK
}

func (c *conn) openChannel(number uint16, m frame.Method) error {
	switch _, opens := m.(*frame.ChannelOpen); {
	case m == frame.ChannelCloseOK: // a client's answer to a close that has crossed its own
		return nil
	case !opens:
		return exchange.Refuse(exchange.ChannelError, "expected 'channel.open'")
	case len(c.channels) >= c.channelsMax:
		c.model.Reached("ChannelsMax", c.channelsMax)
		return exchange.Refuse(exchange.NotAllowed, "number of channels opened (%d) has reached the negotiated channel_max (%d)", len(c.channels), c.channelsMax)
	}
	if err := c.channelMemory.Grant(exchange.ChannelBytes); err != nil { // the connection keeps its other channels
		c.out.reply(number, (*frame.ChannelClose)(closeMethod(refusal(err), frame.IDOf(m))))
		return nil
	}

	ch := &channel{c: c, number: number}
	ch.model = c.model.Channel(ch)
	c.channels[number] = ch
	c.g.channels.Add(1)
	c.out.reply(number, &frame.ChannelOpenOK{})
	return nil
}

// failChannelOrConn closes the channel on which an error has happened. It closes the connection instead if the error is
// fatal or the channel does not exist.
func (c *conn) failChannelOrConn(number uint16, err error, cause frame.ID) {
	if c.ctx.Err() != nil {
		err = context.Cause(c.ctx)
		cause = noMethod
	}
	if e, ch := refusal(err), c.channels[number]; e.Fatal() || ch == nil {
		c.fail(e, cause)
	} else {
		ch.fail(e, cause)
	}
}

// fail begins to close the connection for an error.
func (c *conn) fail(e *exchange.Error, cause frame.ID) {
	if c.closing {
		return
	}
	writeFailed := context.Cause(c.ctx) == errClosed // e is then only a consequence
	if !writeFailed {
		c.g.report(&c.peer, e)
	}
	c.close(closeMethod(e, cause))
}

// close ends the client's work before it sends the last method, so that the method follows all confirms. The client
// then has a moment to respond or to hang up, because some clients report an error if the gateway hangs up first.
func (c *conn) close(last frame.Method) {
	c.releaseModel()
	c.out.reply(0, last)
	_ = c.socket.SetReadDeadline(time.Now().Add(gateway.FarewellTimeout)) // if it fails, so does the read
}

// releaseModel gives back all that the connection has in the model.
func (c *conn) releaseModel() {
	c.closing = true
	c.g.release(c.model)
	c.cancel(errClosed)
	for _, ch := range c.channels {
		ch.forget()
	}
}

// release closes a connection or a channel of the model. That is worth waiting for although the client may be gone:
// its last publications and acknowledgements are under way.
func (g *Gateway) release(model interface{ Close(context.Context) }) {
	ctx, cancel := context.WithTimeout(g.waiting, releaseTimeout)
	defer cancel()
	model.Close(ctx)
}

// report counts and logs an error that ends a connection.
func (g *Gateway) report(client *peer, e *exchange.Error) {
	switch e.Code {
	case exchange.FrameError, exchange.CommandInvalid, exchange.ChannelError, exchange.UnexpectedFrame:
		g.violations.Add(1)
	}
	if g.shell.Server.Open().Err() == nil { // the gateway is not shutting down
		g.shell.Log.Info("the AMQP gateway disconnects a client", "address", client.address, "user", client.user, "reason", e.Text)
	}
}
