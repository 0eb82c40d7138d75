package stomp

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// A client takes a RECEIPT as proof that its earlier frames have had their effect, but the cluster stores publications
// and acknowledgements asynchronously.
//
// The invariant is that outside a transaction a receipt is sent only after the cluster has stored the frame's effect.
// If an earlier frame has failed, its ERROR goes first, or no receipt is sent at all. A connection takes these steps:
//
//  1. read handles the buffered frames. The receipt of a SEND waits for Confirm, and most others are deferred.
//  2. Before the next read of the socket, flushAndSendReceipts waits for the cluster and queues the deferred receipts.
//  3. write sends the queued output. Deliveries and reading pause while too much of their output waits.
//  4. finish sends the receipts that are due, requeues unacknowledged messages, and queues the last frame.

const (
	// stepTimeout bounds a login, and what a connection does at its end.
	stepTimeout = 10 * time.Second
	// drainTimeout is how long a shutdown waits for a client's acknowledgements, and how long a stop waits for the
	// frame that is being handled.
	drainTimeout = time.Second
	// outputBytes is the amount of waiting output at which deliveries pause. Reading pauses at the same amount of
	// waiting replies.
	outputBytes = 64 << 10
	// writeTimeout is how long a client may take to read outputBytes. The queue of a subscriber that has stopped
	// reading would stay full, and refuse the messages of all senders.
	writeTimeout = time.Minute
)

var (
	// errDisconnect and errGone end a connection without an ERROR.
	errDisconnect = errors.New("the client has sent DISCONNECT")
	errGone       = errors.New("the client has disconnected")

	errShutdown    = exchange.Refuse(exchange.ConnectionForced, "the gateway is shutting down")
	errLostCluster = exchange.Refuse(exchange.ConnectionForced, "the gateway has lost its cluster")
)

// conn is a client's connection. One goroutine reads frames and turns them into calls of package exchange, which has
// the queues. Another goroutine writes (output.go). Package exchange calls back the methods of exchange.Handler, which
// lock mu, so mu must not be held during an operation on the channel.
//
// A connection ends in stages (close.go), each with a field in mu: deliveriesEnded, stopReason and outputEnded.
type conn struct {
	g               *Gateway
	socket          net.Conn
	address         string
	id              string // of the session
	version         frame.Version
	beatIn, beatOut time.Duration // the intervals of heartbeats, or 0
	session         *exchange.Connection
	channel         *exchange.Channel // for all but the publications of transactions
	ctx             context.Context   // ends drainTimeout after a stop
	cancel          context.CancelFunc
	outputMemory    *gateway.Account // is charged for the output until it is written
	outputQueued    chan struct{}    // capacity 1: wakes the writer
	outputTaken     chan struct{}    // capacity 1: wakes the reader

	// These belong to the reading goroutine.
	reader             frame.Reader
	intake             *exchange.Intake              // counts the memory of the frame that is being read
	declaredMemory     exchange.Holding              // counts the memory of declared
	published          uint64                        // counts the channel's publications
	receiptsAfterFlush []string                      // the ids of the deferred receipts
	declared           map[string]exchange.QueueSpec // caches the queues that the connection has declared
	transactions       map[string]*transaction
	pendingAcks        int              // of all transactions
	txMemory           exchange.Holding // of all transactions, without their messages

	mu struct {
		sync.Mutex
		out        []byte // encoded frames that wait for the writer
		replyBytes int    // of out, without deliveries
		paused     bool   // Deliver has returned false, so deliveries wait for the writer to resume them

		confirmed            uint64    // counts the publications whose outcome is known
		receiptsAfterConfirm []receipt // of publications without a confirm, in order
		receiptsEnded        bool      // a frame's effect may be lost, so no receipt may follow

		subscriptions map[string]*subscription // by key
		ended         []*subscription          // whose messages have not been requeued yet
		delivered     uint64                   // the last delivery tag

		deliveriesEnded bool
		stopReason      error // not nil once reading must end
		outputEnded     bool  // out has the last frame
	}
}

// receipt is due when a publication is confirmed.
type receipt struct {
	publication uint64
	id          string
}

func newConn(g *Gateway, socket net.Conn) *conn {
	c := &conn{
		g: g, socket: socket, outputQueued: make(chan struct{}, 1), outputTaken: make(chan struct{}, 1),
		declared: map[string]exchange.QueueSpec{}, transactions: map[string]*transaction{},
	}
	c.mu.subscriptions = map[string]*subscription{}
	return c
}

// run serves a client that has logged in, and closes its connection.
func (c *conn) run() {
	defer gateway.HangUp(c.socket)
	c.ctx, c.cancel = context.WithCancel(c.g.shell.Context)
	defer c.cancel()
	defer c.outputMemory.Close()

	// Three contexts end the connection from outside. In this order, they end with the gateway's Close, with its
	// Shutdown, and with the session.
	defer context.AfterFunc(c.g.shell.Context, func() { gateway.HangUp(c.socket) })()
	defer context.AfterFunc(c.g.shell.Server.Open(), c.drain)()
	defer context.AfterFunc(c.session.Context(), func() { c.stop(c.session.Cause(errLostCluster)) })()

	var writing sync.WaitGroup
	writing.Go(c.write)
	last, err := c.read()
	c.finish(last, err)
	writing.Wait()
	gateway.Linger(c.socket)
}

// read handles frames until the connection must end. It returns the frame that has ended it, or an empty one.
func (c *conn) read() (last *frame.Frame, _ error) {
	c.intake = c.session.NewIntake(c.ctx)
	c.reader.Reserve = c.intake.Reserve
	for {
		f, err := c.reader.Read()
		if e, ok := errors.AsType[*frame.Error](err); ok && e.TooLarge {
			c.session.Reached("MessageBytesMax", c.reader.BodyBytesMax) // logs that a limit was hit
		}
		if reason := c.stopped(); reason != nil {
			return &frame.Frame{}, reason
		}
		if err != nil {
			return &frame.Frame{}, err
		}
		if err := c.requeueEnded(); err != nil { // a queue may have been deleted meanwhile
			return &frame.Frame{}, err
		}
		if err := c.handleOrRefuse(f); err != nil {
			return f, err
		}
	}
}

// handleOrRefuse executes a frame, and sends an ERROR for a failure that the connection survives. It returns only the
// errors that end the connection.
func (c *conn) handleOrRefuse(f *frame.Frame) error {
	err := c.handle(f)
	c.intake.Release(c.intake.Bytes())
	if e, ok := errors.AsType[*exchange.Error](err); ok && e.NoMemory { // a lack of memory refuses only this frame
		err = refusal(limitExceeded, "%s", e.Text)
	}

	// A refusal within a transaction is fatal, or the client could commit the rest.
	if e, ok := errors.AsType[*failure](err); ok && !e.fatal && !c.inOpenTransaction(f) {
		return c.refuse(f, e)
	}
	return err
}

// handle executes a frame. Only a frame that succeeds gets a receipt; send and subscribe see to their own.
func (c *conn) handle(f *frame.Frame) (err error) {
	switch f.Command {
	case "SEND":
		return c.send(f)
	case "SUBSCRIBE":
		return c.subscribe(f)
	case "UNSUBSCRIBE":
		err = c.unsubscribe(f)
	case "ACK", "NACK":
		err = c.acknowledge(f)
	case "BEGIN":
		err = c.begin(f)
	case "COMMIT", "ABORT":
		err = c.end(f)
	case "DISCONNECT":
		return errDisconnect
	case "CONNECT", "STOMP":
		return fatal("Illegal command", "the client has logged in already")
	default:
		return refusal("Bad command", "%.32q is not a command of a client", f.Command)
	}

	if id, found := f.Get("receipt"); found && err == nil {
		c.receiptsAfterFlush = append(c.receiptsAfterFlush, id)
	}
	return err
}

// refuse sends the ERROR for a frame after the receipts of those before it.
func (c *conn) refuse(f *frame.Frame, why *failure) error {
	c.g.counts.refusedFrames.Add(1)
	if err := c.flushAndSendReceipts(c.ctx); err != nil {
		return err
	}
	c.reply(why.about(f).frame())
	return nil
}

// input is the socket as the reader of frames sees it. Its errors are reasons to end the connection.
type input struct{ *conn }

// Read sends the deferred receipts before it reads the socket. So all the frames that were buffered share one wait for
// the cluster.
func (in input) Read(p []byte) (int, error) {
	c := in.conn
	if c.session == nil { // the client has not logged in, and the login has its own timeout
		return c.socket.Read(p)
	}

	if len(c.receiptsAfterFlush) > 0 {
		if err := c.flushAndSendReceipts(c.ctx); err != nil {
			return 0, err
		}
	}

	if err := c.awaitRepliesTaken(); err != nil {
		return 0, err
	}
	silenceMax := 2*c.beatIn + heartbeatMin // two intervals, and some slack
	c.mu.Lock()
	c.stopIfDrainedLocked()
	if c.beatIn > 0 && c.mu.stopReason == nil {
		_ = c.socket.SetReadDeadline(time.Now().Add(silenceMax)) // if it fails, so does the read
	}
	c.mu.Unlock()

	c.intake.BeginRead()
	n, err := c.socket.Read(p)
	c.intake.EndRead()
	switch {
	case n > 0 || err == nil:
		return n, nil // the next read repeats any error
	case errors.Is(err, os.ErrDeadlineExceeded):
		return 0, fatal("Heartbeat missed", "nothing has come from the client for %v", silenceMax)
	}
	return 0, errGone
}

// awaitRepliesTaken pauses reading while the client leaves many replies unread.
func (c *conn) awaitRepliesTaken() error {
	for {
		c.mu.Lock()
		waiting := c.mu.replyBytes
		c.mu.Unlock()
		if !c.isBacklog(waiting) {
			return nil
		}
		select {
		case <-c.outputTaken:
		case <-c.ctx.Done():
			return errGone
		}
	}
}

// flushAndSendReceipts waits until the cluster has all that the client has sent, and sends the deferred receipts.
func (c *conn) flushAndSendReceipts(ctx context.Context) error {
	ids := c.receiptsAfterFlush
	c.receiptsAfterFlush = nil
	err := errors.Join(c.channel.Flush(ctx), c.channel.Settle(ctx)) // the publications, and the acknowledgements
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.failLocked(err)
	}
	if c.mu.receiptsEnded {
		return c.mu.stopReason
	}
	for _, id := range ids {
		c.receiptLocked(id)
	}
	return nil
}

// failLocked stops a connection after a failure. It allows no more receipts, because a later receipt would
// falsely confirm the failed frame.
func (c *conn) failLocked(reason error) {
	c.mu.receiptsEnded = true
	c.stopLocked(reason)
}

func (c *conn) receiptLocked(id string) {
	if !c.mu.receiptsEnded {
		c.replyLocked(&frame.Frame{Command: "RECEIPT", Headers: []frame.Header{{Name: "receipt-id", Value: id}}})
	}
}
