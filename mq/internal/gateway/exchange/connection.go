package exchange

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// A connection goes through Login, Open, the client's requests (do), and Close. A request first waits for the client's
// earlier publications and verdicts, which are its acknowledgements and requeues.
//
// A Connection belongs to a backend: the gateway's state for one ZooKeeper session, whose mutex guards the connection's
// maps, flags and counts. The backend's catalog is its copy of the znodes, and its sweeper does the periodic cleanup.

const (
	// A connection's next publication waits while this many publications, or bytes, have no outcome.
	pendingMax, pendingBytesMax = 8192, 8 << 20
)

// Connection is a client that has logged in. One goroutine at a time calls its methods and those of its channels.
// Resume, Context and Close may be called from any.
type Connection struct {
	b         *backend
	user      *user
	principal string
	ctx       context.Context
	cancel    context.CancelCauseFunc
	closing   wake.Once
	busy      wake.Mutex // held by do, so that Close cleans up after it
	info      ClientInfo
	// These charge memory to the user's budget: socketAccount the fixed cost of the connection, with its TLS and
	// WebSocket, and account what comes and goes, such as publications and consumers.
	socketAccount, account *gateway.Account
	// incompleteSince is set while the connection waits for the rest of a message.
	incompleteSince atomic.Pointer[time.Time]

	channels              map[*Channel]struct{}
	queues                map[*queue]struct{} // the exclusive ones
	paused                bool                // Handler.Deliver has returned false, which stops deliveries until Resume
	awaitsRetry           bool                // see retryDeliveriesLocked
	pending, pendingBytes int                 // publications without an outcome
	unsavedVerdicts       int                 // acknowledgements and requeues that the brokers have not saved
	unackedBytes          int                 // of unacknowledged deliveries from queues that are stored in topics
	messageMemory         Holding             // of exclusive queues and open transactions
	changed               chan struct{}       // closed when pending or unsavedVerdicts falls; nil unless somebody waits
}

// Login checks a client's password with the brokers. The caller must Open the connection, and Close it in any case.
func (br *Broker) Login(ctx context.Context, who Credentials) (_ *Connection, err error) {
	defer func() {
		if err != nil {
			br.refusedLogins.Add(1)
			err = AsError(err)
		}
	}()

	b, err := br.backends.Await(ctx)
	if err != nil {
		return nil, Refuse(ConnectionForced, "the gateway cannot reach its cluster: %v", err)
	}

	u, principal, err := b.auth.login(ctx, who)
	if err != nil {
		return nil, err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.closed {
		return nil, errLeft
	} else if len(b.conns) >= b.cfg.ConnectionsMax {
		b.users.releaseLocked(u)
		br.limits.Reached("ConnectionsMax", b.cfg.ConnectionsMax, who.User)
		return nil, Refuse(NotAllowed, "the gateway has %d clients, which is its ConnectionsMax", len(b.conns))
	}

	c := b.newConnection(u, principal, who.User)
	if err := c.socketAccount.Grant(connectionBytes + who.TransportBytes); err != nil {
		c.cancel(nil)
		b.users.releaseLocked(u)
		return nil, Refuse(NotAllowed, "%v", err)
	}
	b.conns[c] = struct{}{}
	br.connections.Add(1)
	return c, nil
}

// newConnection returns a connection that the backend does not count yet. name is the one that the client has given.
func (b *backend) newConnection(u *user, principal, name string) *Connection {
	c := &Connection{b: b, user: u, principal: principal, channels: map[*Channel]struct{}{}, queues: map[*queue]struct{}{}}
	c.info = ClientInfo{ID: rand.Text(), Protocol: b.protocol, Gateway: b.cfg.gatewayName, User: name, Since: time.Now()}
	c.ctx, c.cancel = context.WithCancelCause(b.ctx)
	c.socketAccount = c.NewAccount().ForObjects()
	c.account = c.NewAccount()
	c.messageMemory = c.NewHolding()
	return c
}

var errLeft = Refuse(ConnectionForced, "the gateway has left its cluster")

// reply converts an internal error to the error that an exported method returns.
func (c *Connection) reply(err error) error {
	switch {
	case err == nil:
		return nil
	case c.b.ctx.Err() != nil:
		return errLeft
	}
	return AsError(err)
}

// do runs an operation that a client waits for, once its earlier publications and verdicts have taken effect.
func (c *Connection) do(ctx context.Context, op func(context.Context) error) error {
	err := c.await(ctx, func() bool { return c.pending+c.unsavedVerdicts == 0 })
	c.busy.Lock()
	defer c.busy.Unlock()
	if c.ctx.Err() != nil { // checked under busy, so that op cannot run after Close's cleanup
		return c.reply(errStopped)
	}
	if err != nil {
		return c.reply(err)
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	if err := c.b.catalog.ensureFresh(ctx); err != nil {
		return c.reply(err)
	}
	return c.reply(op(ctx))
}

// Open enters a virtual host. name is what the client calls the connection.
func (c *Connection) Open(ctx context.Context, vhost, address, name string) error {
	if err := c.b.catalog.ensureFresh(ctx); err != nil {
		return c.reply(err)
	}
	if !c.HasVirtualHost(vhost) {
		return Refuse(NotAllowed, "vhost %.255s not found", vhost)
	}
	c.b.mu.Lock()
	c.info.VirtualHost = vhost
	c.info.Address = address
	c.info.Name = strings.ToValidUTF8(name[:min(len(name), 255)], "")
	info := c.info
	c.b.mu.Unlock()
	info.User = info.User[:min(len(info.User), 255)]
	return c.do(ctx, func(context.Context) error {
		return c.b.znodes.create(topology.ConnectionsDir, info.ID, topology.Znode{Client: &info}, zk.Ephemeral)
	})
}

// Context ends with the connection, when the gateway loses its cluster, when an incomplete message times out, and when
// the password is withdrawn.
func (c *Connection) Context() context.Context { return c.ctx }

// Cause returns the error to send to the client after the Context has ended: the *Error with which the Context was
// cancelled, or else fallback.
func (c *Connection) Cause(fallback *Error) *Error {
	reason, _ := errors.AsType[*Error](context.Cause(c.ctx))
	return cmp.Or(reason, fallback)
}

// Resume lets deliveries go on after Handler.Deliver has returned false.
func (c *Connection) Resume() {
	c.b.mu.Lock()
	defer c.b.mu.Unlock()
	c.paused = false
	c.dispatchLocked()
}

// retryDeliveriesLocked has the sweeper try the connection's deliveries again. They were held up by a quota, the limit
// of unacknowledged bytes, or a credit that a channel reserves for one consumer.
func (c *Connection) retryDeliveriesLocked() {
	c.awaitsRetry = true
	c.b.sweeper.sweepSoon()
}

func (c *Connection) dispatchLocked() {
	for ch := range c.channels {
		ch.dispatchLocked()
	}
}

// Close closes the channels as Channel.Close does, and deletes the exclusive queues. If ctx ends first, that goes on in
// the background. It is idempotent.
func (c *Connection) Close(ctx context.Context) {
	c.closing.Do(func() {
		b := c.b
		b.mu.Lock()
		channels := slices.Collect(maps.Keys(c.channels))
		b.mu.Unlock()
		c.closeChannels(ctx, channels)
		c.cancel(nil)
		c.cleanUp(ctx, c.release)
	})
}

// release deletes a closed connection's znode and exclusive queues, and then frees its memory and its user.
func (c *Connection) release(ctx context.Context) error {
	b := c.b
	c.busy.Lock()
	defer c.busy.Unlock()
	b.mu.Lock()
	queues := slices.Collect(maps.Keys(c.queues))
	b.mu.Unlock()

	errs := []error{b.znodes.remove(topology.ConnectionsDir, c.info.ID)}
	for _, q := range queues {
		errs = append(errs, b.endExclusive(q))
	}
	if len(queues) > 0 {
		errs = append(errs, b.peers.announce(ctx)) // waits until no gateway routes to those queues
	}
	for _, q := range queues {
		errs = append(errs, b.unbindAll(ctx, q.def.ID))
	}
	errs = append(errs, c.await(b.ctx, func() bool { return c.pending == 0 })) // publications need the user's producer

	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.conns, c)
	c.socketAccount.Close()
	c.account.Close()
	b.users.releaseLocked(c.user)
	return errors.Join(errs...)
}

// cleanUp runs cleanup in the background, and waits for it within ctx.
func (c *Connection) cleanUp(ctx context.Context, cleanup func(context.Context) error) {
	b := c.b
	done := make(chan struct{})
	b.mu.Lock()
	b.goLocked(func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(b.ctx, requestTimeout)
		defer cancel()
		b.warnOfCluster("cannot clean up after a client, and leaves that to its sweeper", cleanup(ctx))
	})
	b.mu.Unlock()
	select {
	case <-done:
	case <-ctx.Done():
	case <-b.ctx.Done():
	}
}

// await waits for a condition on pending and unsavedVerdicts, which it checks under the mutex.
func (c *Connection) await(ctx context.Context, holds func() bool) error {
	b := c.b
	for {
		b.mu.Lock()
		if holds() {
			b.mu.Unlock()
			return nil
		}
		if c.changed == nil {
			c.changed = make(chan struct{})
		}
		changed := c.changed
		b.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-b.ctx.Done():
			return errLeft
		}
	}
}

func (c *Connection) changedLocked() {
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

// noWaiter takes the place of the connection for a verdict that no client waits for.
var noWaiter *Connection

// beginSettlingLocked counts a verdict that the connection's next request must wait for, until endSettlingLocked. Both
// methods accept noWaiter.
func (c *Connection) beginSettlingLocked() {
	if c != noWaiter {
		c.unsavedVerdicts++
	}
}

func (c *Connection) endSettlingLocked() {
	if c != noWaiter {
		c.unsavedVerdicts--
		c.changedLocked()
	}
}
