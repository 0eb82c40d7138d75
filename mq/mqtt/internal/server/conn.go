package server

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// A connection holds its client id's lock: a znode that gives it the right to change that id's session. It can be ended
// from any goroutine: by its client, a limit, a shutdown, or a takeover, in which a new connection claims the lock.
//
// Invariant: the session is saved, and the client's publications are written, before the client id's lock is released.
// If either fails, the next connection or a sweeper of abandoned sessions (sweep.go) continues from the last save.
//  1. read handles the client's packets until one of them, an error or a call of stop ends the connection.
//  2. stop cancels the connection's context. The writing goroutine sends what is left, and closes the socket.
//  3. leave quits the feed (the reader of the topics), saves or deletes the session, and releases the lock.

const (
	// writeBytes is about how much one write takes, and how many bytes of replies may wait before reading pauses.
	writeBytes = 32 << 10
	// bufferBytesMax is the capacity above which a write buffer is not returned to the pool.
	bufferBytesMax = 4 * writeBytes
	// unreadTimeout is how long a client may send without reading the replies.
	unreadTimeout = time.Minute
)

// conn is a client's connection. One goroutine reads and handles its packets. Another writes, and exists only while
// there is something to write.
type conn struct {
	b          *backend // the gateway's state for its present ZooKeeper session
	socket     net.Conn
	nowait     nowait.Conn // the socket for non-blocking writes; nil if it has none, as with TLS
	info       ClientInfo
	sender     []byte // info.ID, as the value of the header mqtt.client
	limits     session.Limits
	keepAlive  time.Duration
	loginEpoch int64 // Gateway.loginEpoch when the login began
	bridge     bool  // the client is another broker, which wants its retain flags and no echoes
	durable    bool  // the session outlasts the connection
	ctx        context.Context
	cancel     context.CancelCauseFunc
	wakeReader chan struct{}  // capacity 1: something that the reading goroutine may wait for has changed
	writer     sync.WaitGroup // the writing goroutine
	staging    sync.WaitGroup // the goroutine that writes mu.staged

	// The connection's memory is charged to two of the gateway's budgets.
	transportBytes    int              // the memory for its TLS and WebSocket
	connectionAccount *gateway.Account // for the fixed cost of a connection
	account           *gateway.Account // for subscriptions, the will and incoming packets

	// These belong to the reading goroutine.
	reader      packet.Reader
	aliases     map[uint16]string
	packetBytes int // what the account has reserved for the current packet

	saving   wake.Mutex // orders the saves, and guards lock.stored; taken before the feed's mutex
	lock     *lock
	position feedPosition // guarded by the feed's mutex

	mu struct {
		sync.Mutex
		session *session.Session // nil until the client is accepted
		expiry  uint32           // the session expiry interval, in seconds
		will    *session.Will
		shares  map[string]*share // by subscription; only the reading goroutine changes it

		// Publications from the client (publish.go).
		acks         []*publication // publications to acknowledge, in the order of their arrival
		staged       []*publication // publications that wait for the write of a retained message
		pending      int            // publications that are staged, or that the producer has
		pendingBytes int
		packetBegan  time.Time // zero unless a large packet is incomplete

		// Output to the client (queues.go, write.go).
		queue   queueCount
		behind  bool // the feed offers nothing until the queue is empty
		writing bool // the writing goroutine runs, or has closed the socket

		// The last save of the session (save.go).
		saved            time.Time
		savedTailRecords int64 // feed.tailRecords at that time
		dirty            bool  // an exchange of QoS 1 or 2 has advanced since then

		// The end of the connection. Either of draining and broken leads to stopped, and none is ever cleared.
		draining         bool   // the gateway is shutting down, and takes no more publications
		broken           bool   // a write or a save has failed, so later output must not follow
		stopped          bool   // stop has been called
		inputLeft        bool   // read ended before any stop; unread input may remain, so close lingers
		disconnectPacket []byte // the DISCONNECT to send
	}
}

func (c *conn) connected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.session != nil && !c.mu.stopped
}

func (c *conn) closeAccounts() {
	c.connectionAccount.Close()
	c.account.Close()
}

func (c *conn) may(action Action, topic string) bool { return c.b.cfg.allows(&c.info, action, topic) }

// run serves an accepted client until its connection ends, and then gives up its session.
func (c *conn) run() {
	err := c.read()
	if e, ok := errors.AsType[*packet.Error](err); ok && c.ctx.Err() == nil && e != errTakenOver {
		c.b.log.Info("the MQTT gateway disconnects a client", "client", c.info.ID, "address", c.info.Address, "reason", e)
	}
	c.releasePacket()
	c.staging.Wait() // a client may disconnect right after a retained publication

	c.mu.Lock()
	c.mu.inputLeft = !c.mu.stopped
	c.stopLocked(err)
	c.mu.Unlock()
	c.leave()
	c.writer.Wait()
	c.uncountQueue() // its queued output no longer counts against the gateway's memory
	c.b.remove(c)
}

// read handles packets until the connection must end. It returns nil after a DISCONNECT.
func (c *conn) read() error {
	for {
		c.renewKeepAlive()
		p, err := c.reader.Read()
		c.completePacket() // clears mu.packetBegan
		if c.ctx.Err() != nil {
			return context.Cause(c.ctx)
		}
		if err != nil {
			return c.readFailure(err)
		}
		if last, ok := p.(*packet.Disconnect); ok {
			return c.disconnect(last)
		}
		if err := c.handle(p); err != nil {
			return err
		}
		c.releasePacket() // returns packetBytes to the account
		if err := c.awaitReplies(); err != nil {
			return err
		}
	}
}

// renewKeepAlive gives the client one and a half keep-alive periods for its next packet, as MQTT prescribes.
func (c *conn) renewKeepAlive() {
	if c.keepAlive > 0 {
		_ = c.socket.SetReadDeadline(time.Now().Add(c.keepAlive * 3 / 2)) // if it fails, so does the read
	}
}

// readFailure counts a failed read in the metrics, and returns the reason for ending the connection.
func (c *conn) readFailure(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return refusal(packet.KeepAliveTimeout, "no packet came for %v", c.keepAlive*3/2)
	}
	e, ok := errors.AsType[*packet.Error](err)
	if ok && e.Code != packet.QuotaExceeded {
		c.b.g.counts.violations.Add(1)
	}
	if ok && e.Code == packet.PacketTooLarge {
		c.b.g.limits.Reached("PacketBytesMax", c.b.packetBytesMax, c.info.User, "reason", e.Text)
	}
	return err
}

// violation returns the error for a packet that the protocol forbids at this point.
func (c *conn) violation(code packet.ReasonCode, text string) error {
	c.b.g.counts.violations.Add(1)
	return &packet.Error{Code: code, Text: text}
}

func (c *conn) handle(p packet.Packet) error {
	switch p := p.(type) {
	case *packet.Publish:
		return c.publish(p)
	case *packet.Subscribe:
		return c.subscribe(p)
	case *packet.Unsubscribe:
		return c.unsubscribe(p)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	switch p := p.(type) {
	case *packet.Pingreq:
		c.mu.session.Reply(&packet.Pingresp{})
		c.flushRepliesLocked()
		return nil
	case *packet.Puback:
		c.mu.session.Puback(p.ID)
	case *packet.Pubrec:
		c.mu.session.Pubrec(p.ID, p.Code)
	case *packet.Pubrel:
		c.mu.session.Pubrel(p.ID)
	case *packet.Pubcomp:
		c.mu.session.Pubcomp(p.ID)
	default:
		return c.violation(packet.ProtocolError, "unexpected "+p.Type().String())
	}

	// The packet was an acknowledgement, which may have made space for further deliveries.
	c.mu.dirty = true
	c.recountQueueLocked()
	c.wakeSharesLocked()
	if !c.mu.session.Idle() {
		c.flushLocked()
	}
	return nil
}

// disconnect handles the client's DISCONNECT, which may change the session's expiry and withdraw the will.
func (c *conn) disconnect(p *packet.Disconnect) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if expiry := p.Properties.SessionExpiry; expiry.Present {
		if !c.durable && expiry.Value > 0 {
			return c.violation(packet.ProtocolError, "DISCONNECT has a session expiry interval, and CONNECT had none")
		}
		c.mu.expiry = c.b.cfg.limitExpiry(expiry.Value)
	}
	if p.Code == packet.Success { // only a normal disconnection withdraws the will
		c.mu.will = nil
	}
	return nil
}

// awaitLocked waits until ready returns true, which it calls with the mutex held. Only the reading goroutine waits.
func (c *conn) awaitLocked(ctx context.Context, ready func() bool) error {
	for !ready() {
		c.mu.Unlock()
		select {
		case <-c.wakeReader:
		case <-ctx.Done():
		}
		c.mu.Lock()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// awaitReplies pauses reading while the client leaves many replies unread. Memory pressure lowers that limit.
func (c *conn) awaitReplies() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.session.ReplyBytes() < smallBytes { // allowed however short of memory the gateway is
		return nil
	}

	c.recountQueueLocked()
	fewReplies := func() bool { return c.mu.session.ReplyBytes() < c.b.queues.pressure().writeBytes() }
	if fewReplies() {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(c.ctx, unreadTimeout, refusal(packet.QuotaExceeded, "the client does not read"))
	defer cancel()
	err := c.awaitLocked(ctx, fewReplies)
	if err != nil && c.ctx.Err() == nil {
		c.b.g.limits.Reached(gateway.UnreadLimit, int(unreadTimeout.Seconds()), c.info.User, "client", c.info.ID)
	}
	return err
}

// stop ends the connection. If reason is a *packet.Error, an MQTT 5 client receives it.
func (c *conn) stop(reason error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopLocked(reason)
}

func (c *conn) stopLocked(reason error) {
	if c.mu.stopped {
		return
	}
	c.mu.stopped = true
	c.cancel(reason)
	if c.mu.session == nil { // the client is not accepted yet, so Gateway.connect responds and closes the socket
		return
	}
	if e, ok := errors.AsType[*packet.Error](reason); ok && c.limits.Version == packet.V5 {
		p := &packet.Disconnect{Code: e.Code}
		c.mu.disconnectPacket = encodeWithReason(p, &p.Properties, e.Text, c.limits)
	}
	_ = c.socket.SetDeadline(time.Now().Add(gateway.FarewellTimeout)) // reading ends even if the writer is stuck in a hook
	c.startWriterLocked()
}

// encodeWithReason encodes a packet with a reason string. It omits the string if that is invalid, or would exceed the
// client's maximum packet size. properties must point into p.
func encodeWithReason(p packet.Packet, properties *packet.Properties, text string, limits session.Limits) []byte {
	properties.ReasonString = text
	if !packet.ValidString(text) || packet.Size(limits.Version, p) > limits.PacketBytesMax {
		properties.ReasonString = ""
	}
	return packet.Append(nil, limits.Version, p)
}

// wakeSharesLocked tells the client's shared subscriptions that it may have space for a message.
func (c *conn) wakeSharesLocked() {
	for _, s := range c.mu.shares {
		wake.Up(s.spaceFreed)
	}
}

// failure converts an error to the one that the client receives. It logs an error that it hides from the client.
func (c *conn) failure(err error) *packet.Error {
	if c.ctx.Err() != nil {
		err = context.Cause(c.ctx)
	}
	if e, ok := errors.AsType[*packet.Error](err); ok {
		return e
	}
	if c.ctx.Err() == nil {
		c.b.log.Warn("the MQTT gateway cannot serve a client", "client", c.info.ID, "err", err,
			"cure", gateway.Cure(err))
	}
	return &packet.Error{Code: packet.ServerBusy, Text: "the cluster does not serve at the moment"}
}

// leave removes a stopped connection from the feed, closes its session, and releases its lock. After a failure a
// sweeper finishes the work.
func (c *conn) leave() {
	b := c.b
	c.mu.Lock()
	subs := c.mu.session.Subscriptions()
	shares := c.mu.shares
	c.mu.session.ReturnShared() // unacknowledged messages of shared subscriptions go to other clients
	c.mu.Unlock()

	b.feed.leave(c, subs)
	for _, s := range shares {
		s.detach(c)
	}

	err := c.closeSession()
	c.closeAccounts()         // first, since the next connection of this client may need the memory
	_ = c.lock.release(b.ctx) // fails only with the backend, whose locks end with it
	if gateway.Ignore(err, errTakenOver, zk.ErrSessionExpired) != nil && b.ctx.Err() == nil {
		b.log.Warn("the MQTT gateway cannot close a client's session, and leaves that for later", "client", c.info.ID, "err", err,
			"cure", gateway.Cure(err))
	}
}

// closeSession saves the session for the last time, and waits for the client's publications. Then it sends the will
// and deletes the session, if these are due.
func (c *conn) closeSession() error {
	c.saving.Lock()
	defer c.saving.Unlock()

	c.mu.Lock()
	leavesNothing := !c.lock.stored && c.mu.pending == 0
	c.mu.Unlock()
	if leavesNothing { // a session with a will or a shared subscription is always stored
		return nil
	}

	b := c.b
	state, _ := c.snapshot(wholeSession)
	state.Left = state.Saved // the client has left at the time of this save
	var err error
	if c.lock.stored {
		err = c.lock.save(b.ctx, state)
	}

	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	c.mu.Lock()
	err = errors.Join(err, c.awaitWrittenLocked(ctx)) // the will and later connections must not overtake the publications
	c.mu.Unlock()
	if err != nil {
		return err
	}

	_, err = b.applyDeadlines(ctx, c.lock, state) // of the will and of the session's expiry
	return err
}
