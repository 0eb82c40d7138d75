package stomp

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// A client takes a RECEIPT as proof that its earlier frames have had their effect, but the cluster stores publications
// and acknowledgements asynchronously.
//
// The invariant is that outside a transaction a receipt is sent only after the cluster has stored the frame's effect.
// An earlier failure has by then got its ERROR, or has ended all receipts. A connection takes these steps:
//
//  1. read handles the buffered frames. The receipt of a SEND waits for Confirm, and most others are deferred.
//  2. Before the next read of the socket, sendReceipts waits for the cluster and queues the deferred receipts.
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
	errGone       = errors.New("the client has gone")

	errShutdown    = exchange.Refuse(exchange.ConnectionForced, "the gateway is shutting down")
	errLostCluster = exchange.Refuse(exchange.ConnectionForced, "the gateway has lost its cluster")
)

// conn is a client's connection. One goroutine reads and handles its frames, and another writes. The model calls it as
// an exchange.Handler, so nobody calls the model with mu held.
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
	writable        chan struct{}    // capacity 1: there is output
	written         chan struct{}    // capacity 1: the writer has taken the output

	// These belong to the reading goroutine.
	reader         frame.Reader
	intake         *exchange.Intake
	declaredMemory exchange.Holding
	published      uint64   // counts the channel's publications
	deferred       []string // the receipts for sendReceipts
	declared       map[string]exchange.QueueSpec
	transactions   map[string]*transaction
	pendingAcks    int              // of all transactions
	txMemory       exchange.Holding // of all transactions, without their messages

	mu struct {
		sync.Mutex
		out        []byte
		replyBytes int // of out, without deliveries

		confirmed uint64
		receipts  []receipt // of publications without a confirm, in order
		lost      bool      // no receipt may follow

		subscriptions map[string]*subscription // by key
		ended         []*subscription          // whose messages have not been requeued yet
		delivered     uint64                   // the last delivery tag

		paused  bool  // the model awaits Resume
		closing bool  // Resume will not be called any more
		reason  error // why reading stops
		done    bool  // no output follows out
	}
}

// receipt is due when a publication is confirmed.
type receipt struct {
	publication uint64
	id          string
}

func newConn(g *Gateway, socket net.Conn) *conn {
	c := &conn{
		g: g, socket: socket, writable: make(chan struct{}, 1), written: make(chan struct{}, 1),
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
			c.session.Reached("MessageBytesMax", c.reader.BodyBytesMax)
		}
		if reason := c.stopped(); reason != nil {
			return &frame.Frame{}, reason
		} else if err != nil {
			return &frame.Frame{}, err
		}
		if err := c.requeueEnded(); err != nil { // a queue may have been deleted meanwhile
			return &frame.Frame{}, err
		}
		err = c.handle(f)
		c.intake.Release(c.intake.Bytes())
		if e, ok := errors.AsType[*exchange.Error](err); ok && e.NoMemory { // the connection keeps what it has
			err = refusal(limitExceeded, "%s", e.Text)
		}
		// A refusal within a transaction is fatal, or the client could commit the rest.
		if e, ok := errors.AsType[*failure](err); ok && !e.fatal && c.transactionOf(f) == nil {
			err = c.refuse(f, e)
		}
		if err != nil {
			return f, err
		}
	}
}

// handle executes a frame. Only a frame that succeeds gets a receipt.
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
		c.deferred = append(c.deferred, id)
	}
	return err
}

// refuse sends the ERROR for a frame after the receipts of those before it.
func (c *conn) refuse(f *frame.Frame, why *failure) error {
	c.g.counts.refusedFrames.Add(1)
	if err := c.sendReceipts(c.ctx); err != nil {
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
	if c.session == nil { // the loginLimiter bounds the login
		return c.socket.Read(p)
	}

	if len(c.deferred) > 0 {
		if err := c.sendReceipts(c.ctx); err != nil {
			return 0, err
		}
	}

	if err := c.awaitWritten(); err != nil {
		return 0, err
	}
	silenceMax := 2*c.beatIn + heartbeatMin
	c.mu.Lock()
	c.stopIfDrainedLocked()
	if c.beatIn > 0 && c.mu.reason == nil {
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

// awaitWritten pauses reading while the client leaves many replies unread.
func (c *conn) awaitWritten() error {
	for {
		c.mu.Lock()
		waiting := c.mu.replyBytes
		c.mu.Unlock()
		if !c.isBacklog(waiting) {
			return nil
		}
		select {
		case <-c.written:
		case <-c.ctx.Done():
			return errGone
		}
	}
}

// sendReceipts waits until the cluster has all that the client has sent, and sends the deferred receipts.
func (c *conn) sendReceipts(ctx context.Context) error {
	ids := c.deferred
	c.deferred = nil
	err := errors.Join(c.channel.Flush(ctx), c.channel.Settle(ctx))
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.loseLocked(err)
	}
	if c.mu.lost {
		return c.mu.reason
	}
	for _, id := range ids {
		c.receiptLocked(id)
	}
	return nil
}

// loseLocked stops a connection after a failure, and notes the loss, because a later receipt would falsely confirm the
// failed frame.
func (c *conn) loseLocked(reason error) {
	c.mu.lost = true
	c.stopLocked(reason)
}

func (c *conn) receiptLocked(id string) {
	if !c.mu.lost {
		c.replyLocked(&frame.Frame{Command: "RECEIPT", Headers: []frame.Header{{Name: "receipt-id", Value: id}}})
	}
}

func (c *conn) reply(f *frame.Frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.replyLocked(f)
}

func (c *conn) replyLocked(f *frame.Frame) {
	c.mu.replyBytes += c.outputLocked(f)
}

// outputLocked queues a frame, and returns its size.
func (c *conn) outputLocked(f *frame.Frame) int {
	before := len(c.mu.out)
	c.mu.out = f.Append(c.mu.out, c.version)
	size := len(c.mu.out) - before
	c.outputMemory.Charge(size)
	wake.Up(c.writable)
	return size
}

// isBacklog reports whether this many bytes of waiting output must pause their source. The limit is lower while memory
// is tight.
func (c *conn) isBacklog(bytes int) bool {
	return bytes >= outputBytes || (bytes >= exchange.SmallBytes && c.outputMemory.Tight())
}

// write writes the output, and heartbeats while there is none, until the connection is done.
func (c *conn) write() {
	var beats <-chan time.Time
	if c.beatOut > 0 {
		ticker := time.NewTicker(c.beatOut / 2)
		defer ticker.Stop()
		beats = ticker.C
	}

	var out []byte
	for broken, done := false, false; !done; {
		beat := false
		select {
		case <-c.writable:
		case <-beats:
			beat = true
		}
		c.mu.Lock()
		out, c.mu.out = c.mu.out, out[:0]
		resume := c.mu.paused && !c.mu.closing
		done = c.mu.done
		c.mu.paused = false
		c.mu.replyBytes = 0
		c.mu.Unlock()
		wake.Up(c.written)
		if resume && !broken {
			c.session.Resume()
		}
		counted := len(out)
		if beat && len(out) == 0 {
			out = append(out, '\n')
		}
		if len(out) > 0 && !broken {
			if broken = c.writeAll(out) != nil; broken { // reading goes on for a moment, since the last frames may have come
				time.AfterFunc(gateway.FarewellTimeout, func() { c.stop(errGone) })
			}
		}
		c.outputMemory.Release(counted)
		if cap(out) > exchange.SmallBytes/2 { // an idle connection keeps two buffers
			out = nil
		}
	}
}

func (c *conn) writeAll(out []byte) error {
	for part := range slices.Chunk(out, outputBytes) {
		c.mu.Lock()
		if !c.mu.done { // otherwise finish has set the last deadline
			_ = c.socket.SetWriteDeadline(time.Now().Add(writeTimeout)) // if it fails, so does the write
		}
		c.mu.Unlock()
		if _, err := c.socket.Write(part); errors.Is(err, os.ErrDeadlineExceeded) {
			if c.stopped() == nil { // the last deadline of an ending connection is no limit
				c.session.Reached(gateway.UnreadLimit, int(writeTimeout.Seconds()))
			}
			c.stop(fatal(limitExceeded, "the client does not read"))
			return err
		} else if err != nil {
			return err
		}
	}
	return nil
}

// drain ends the deliveries. It stops the connection when the client has acknowledged its messages, or after
// drainTimeout.
func (c *conn) drain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.closing = true
	c.stopIfDrainedLocked()
	time.AfterFunc(drainTimeout, func() { c.stop(errShutdown) })
}

func (c *conn) stopIfDrainedLocked() {
	if !c.mu.closing {
		return
	}
	for _, s := range c.mu.subscriptions {
		if len(s.unsettled) > 0 {
			return
		}
	}
	c.stopLocked(errShutdown)
}

// stop ends the reading. The client is told the first reason.
func (c *conn) stop(reason error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopLocked(reason)
}

func (c *conn) stopLocked(reason error) {
	if c.mu.reason == nil && !c.mu.done {
		c.mu.reason = reason
		c.mu.closing = true
		_ = c.socket.SetReadDeadline(time.Now()) // if it fails, so does the read
		time.AfterFunc(drainTimeout, c.cancel)
	}
}

func (c *conn) stopped() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.reason
}

// finish gives the client the receipts that are due, requeues its messages, and ends the output: with an ERROR, unless
// the client has left.
func (c *conn) finish(last *frame.Frame, reason error) {
	c.mu.Lock()
	c.mu.closing = true
	if c.ctx.Err() != nil && c.mu.reason != nil { // the stop has interrupted the frame
		reason = c.mu.reason
	}
	c.mu.Unlock()

	ctx, cancel := context.WithTimeout(c.g.shell.Context, stepTimeout)
	defer cancel()
	if err := c.sendReceipts(ctx); err != nil && reason == errDisconnect {
		reason = err
	}

	ctx, cancel = context.WithTimeout(c.g.shell.Context, stepTimeout)
	defer cancel()
	c.session.Close(ctx)
	var lastFrame *frame.Frame
	if reason != errDisconnect && reason != errGone {
		why := failureOf(reason).about(last)
		c.g.counts.failedConnections.Add(1)
		c.g.shell.Log.Info("the STOMP gateway disconnects a client", "address", c.address, "reason", why)
		lastFrame = why.frame()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	id, found := last.Get("receipt")
	if lastFrame != nil {
		c.replyLocked(lastFrame)
	} else if found {
		c.receiptLocked(id)
	}

	timeout := gateway.FarewellTimeout
	if reason == errDisconnect { // the client may have messages to read before its receipt
		timeout = stepTimeout
	}
	_ = c.socket.SetWriteDeadline(time.Now().Add(timeout)) // if it fails, so does the write
	c.mu.done = true
	wake.Up(c.writable)
}
