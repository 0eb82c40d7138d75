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

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/mqtt/sessionadmin"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A client may connect to any gateway, even while its previous connection is still open at another.
//
// Invariant: only the holder of a client id's lock changes that client's stored session.
//  1. login reads the CONNECT, and authenticates the client.
//  2. takeSession takes the lock from its holder, loads the session, and sends a will that is due.
//  3. resume finds the unacknowledged messages, and the offsets from which delivery continues.
//  4. open saves the session if it is to be stored. accept joins the feed, and open sends the CONNACK.

const (
	// connectBytesMax bounds the first packet, which comes from a client that has not logged in.
	connectBytesMax = 128 << 10
	// clientIDBytesMax bounds a client id, which each of its records repeats.
	clientIDBytesMax = 1024
	// busyTimeout is how long a client waits for its CONNACK from a gateway that is healthy but busy.
	busyTimeout = time.Minute
	// usualWillBytes is the size up to which a will is accepted even while stored sessions are at their size limit.
	usualWillBytes = 2 << 10
)

// limitExpiry lowers a session expiry interval to the configured limit.
func (c *Config) limitExpiry(seconds uint32) uint32 {
	return uint32(min(int64(seconds), int64(c.SessionExpiryMax/time.Second)))
}

// connect reads a new connection's CONNECT, and responds to it. It returns the function that serves the client, or nil
// if it has closed the connection.
func (g *Gateway) connect(pending *gateway.PendingConn) (run func()) {
	socket := pending.Socket
	c := &conn{socket: socket, changed: make(chan struct{}, 1)}
	c.nowait, _ = nowait.New(socket)
	c.reader = packet.Reader{Source: socket, SizeMax: min(connectBytesMax, g.cfg.PacketBytesMax)}
	c.limits.PacketBytesMax = packet.SizeMax

	loginAccount := g.loginBudget.CommonAccount()
	c.reader.Reserve = func(size int) error { return loginAccount.Await(pending.Context, packetCopies*size) }
	p, err := g.login(c, pending)
	loginAccount.Close()
	if !pending.Finish() && err == nil {
		err = net.ErrClosed
	}

	if err == nil {
		c.b, err = g.awaitBackend()
	}
	if err != nil {
		defer pending.Leave()
		g.refuse(c, err)
		return nil
	}

	pending.Leave()
	c.lock = c.b.store.newLock(sessionadmin.ZnodeName(c.info.ID))
	if g.cfg.Authenticate != nil {
		c.lock.owner = sessionadmin.ZnodeName(c.info.User)
	}

	c.ctx, c.cancel = context.WithCancelCause(c.b.ctx)
	c.connectionAccount = g.connectionBudget.Account(c.info.User)
	c.account = g.budget.Account(c.info.User)
	if err := c.b.add(c); err != nil {
		g.refuse(c, c.failure(err))
		c.cancel(err)
		return nil
	}

	if err := c.open(p); err != nil {
		g.refuse(c, c.failure(err))
		c.cancel(err)
		_ = c.lock.release(c.b.ctx) // fails only with the backend, whose locks end with it
		c.b.remove(c)
		return nil
	}
	g.counts.connections.Add(1)
	return c.run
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

// login reads the CONNECT and decides whether the client may connect.
func (g *Gateway) login(c *conn, pending *gateway.PendingConn) (*packet.Connect, error) {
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
	first, err := c.reader.Read()
	if err != nil {
		return nil, err
	}

	pending.LoginReceived()
	c.disconnects = g.disconnects.Load()
	p := first.(*packet.Connect) // the reader accepts no other first packet
	props := &p.Properties
	c.keepAlive = time.Duration(p.KeepAlive) * time.Second
	if limit := g.cfg.KeepAliveMax.Truncate(time.Second); limit > 0 && p.Version == packet.V5 {
		c.keepAlive = min(cmp.Or(c.keepAlive, limit), limit)
	}

	c.limits = session.Limits{
		Version: p.Version, Window: min(int(cmp.Or(props.ReceiveMaximum, math.MaxUint16)), g.cfg.InFlightMax),
		PacketBytesMax: int(min(cmp.Or(props.MaximumPacketSize, packet.SizeMax), packet.SizeMax)), AliasesMax: int(props.TopicAliasMaximum),
	}
	switch {
	case !g.cfg.Endpoint.Admits(from):
		return nil, refusal(packet.NotAuthorized, "a client on another machine needs TLS and a login, unless the gateway has AllowInsecure")
	case len(p.ClientID) > clientIDBytesMax:
		return nil, refusal(packet.ClientIdentifierNotValid, "the client id has more than %d bytes", clientIDBytesMax)
	case props.AuthMethod != "":
		return nil, refusal(packet.BadAuthenticationMethod, "the gateway has no enhanced authentication")
	}

	c.info.ID = p.ClientID
	c.info.User = p.Username.Value
	c.info.Version = int(p.Version)
	if p.ClientID == "" {
		c.info.ID = rand.Text()[:23] // the length that every server must take
	}

	c.sender = []byte(c.info.ID)
	c.bridge = p.Bridge
	if g.cfg.Authenticate != nil {
		login := Login{ClientID: c.info.ID, User: c.info.User, Password: p.Password, TLS: from.TLS, Address: from.Address}
		if err := g.cfg.Authenticate(pending.Context, &login); err != nil {
			return nil, errors.Join(refusal(packet.NotAuthorized, "the login is refused"), err)
		}
		c.info.User = login.User
	}

	if p.Will != nil && isBridgeState(p.Will.Topic) {
		p.Will = nil
	}
	if p.Will != nil && !g.cfg.allows(&c.info, Publish, p.Will.Topic) {
		return nil, refusal(packet.NotAuthorized, "the client may not publish its will")
	}

	// The packet may now wait long for its CONNACK, and no budget counts these fields.
	p.Password = nil
	props.User = nil
	return p, nil
}

// open takes the client id, resumes or begins the session, and sends the CONNACK. After an error the caller releases
// the lock.
func (c *conn) open(p *packet.Connect) error {
	b := c.b
	ctx, cancel := c.openingContext()
	defer cancel()
	expiry := p.Properties.SessionExpiry.Value
	if p.Version != packet.V5 && !p.CleanStart {
		expiry = math.MaxUint32
	}
	will, err := c.checkWill(p.Will)
	if err != nil {
		return err
	}
	if err := c.grantConnection(ctx, p.CleanStart, will); err != nil {
		return err
	}

	state, present, err := c.takeSession(ctx, p.CleanStart, expiry > 0 || will != nil)
	if err != nil {
		return err
	}
	s, from, err := c.resume(ctx, state)
	if err != nil {
		return err
	}
	subs, shareIDs := s.Subscriptions(), map[*session.Subscription]string{}
	for _, sub := range subs {
		if isShared(sub.Filter) {
			if shareIDs[sub], err = b.joinShare(ctx, c.lock, sub.Filter); err != nil {
				return err
			}
		}
	}

	state.Owner, state.Expiry, state.Will, state.Left = c.lock.owner, b.cfg.limitExpiry(expiry), will, 0
	if present || expiry > 0 || will != nil {
		if err := c.lock.save(ctx, state); err != nil {
			return err
		}
	}
	s.Reply(c.connack(p, present, state.Expiry))
	if err := c.accept(s, state, from); err != nil {
		return err
	}

	c.mu.Lock()
	c.flushRepliesLocked()
	c.mu.Unlock()
	for sub, id := range shareIDs {
		if _, plain := filter.SplitShared(sub.Filter); c.may(Subscribe, plain) { // a refused member would take messages and drop them
			c.attach(id, sub)
		}
	}
	return nil
}

// grantConnection charges the budgets for a connection. A client that resumes a stored session may use a reserve that
// new clients cannot.
func (c *conn) grantConnection(ctx context.Context, clean bool, will *session.Will) error {
	grant := (*gateway.Account).Grant
	if !clean && (c.account.Exhausted() || c.connectionAccount.Tight()) {
		if state, _ := c.b.store.session(ctx, c.lock.name); state != nil { // an error comes again in takeSession
			grant = (*gateway.Account).Regrant
		}
	}

	if err := grant(c.connectionAccount, connectionBytes+c.transportBytes); err != nil {
		return overBudget(err)
	}
	return overBudget(grant(c.account, len(c.info.ID)+len(c.info.User)+will.Size()))
}

// openingContext bounds open by stepTimeout, or by busyTimeout if the gateway is healthy by then. When a whole fleet
// returns at once, a refusal would only waste the work that has been done for the client.
func (c *conn) openingContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(c.ctx, busyTimeout)
	timer := time.AfterFunc(stepTimeout, func() {
		if c.b.health() != nil {
			cancel()
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel()
	}
}

// resume builds the session from a stored or a new state. It also returns the offsets from which delivery continues, or
// nil if the session needs only new records.
func (c *conn) resume(ctx context.Context, state *session.State) (_ *session.Session, from session.Offsets, _ error) {
	f := c.b.feed
	bytes, plain := 0, false
	for _, sub := range state.Subscriptions {
		bytes += subscriptionBytes(&sub)
		plain = plain || !isShared(sub.Filter)
	}
	if err := c.account.Regrant(bytes); err != nil {
		return nil, nil, overBudget(err)
	}

	if plain {
		f.hideDeleted(c.lock.name)
	}
	messages, err := c.findSent(ctx, state.Sent)
	if err != nil {
		return nil, nil, err
	}
	if state.Cluster != "" && state.Cluster != c.b.clusterID { // a restored backup: these packet ids may have been reused
		state.Received = nil
	}
	s := session.Resume(state, messages, c.limits)
	if !plain {
		return s, nil, nil
	}

	found := f.ends.find()
	c.position.absentUntil = f.startAt(found)
	if s.AwaitsRetained() {
		f.mu.Lock()
		c.position.backlog = f.backlogLocked(found)
		f.mu.Unlock()
		for _, sub := range s.Subscriptions() {
			sub.Backlog = c.position.backlog
		}
	}
	return s, f.resumeOffsets(ctx, state.Next, found), nil
}

// checkWill returns the stored form of a will, or refuses one that could not be sent.
func (c *conn) checkWill(w *packet.Will) (*session.Will, error) {
	if w == nil {
		return nil, nil
	}
	will := willOf(w, c.info)
	r, retain, err := c.b.willRecord(will, c.info.ID)
	switch {
	case err != nil:
	case recordSize(r) > c.b.packetBytesMax+recordExtraBytes/2:
		err = refusal(packet.PacketTooLarge, "the will is too large for its topic")
	case retain:
		err = c.b.retained.checkSpace(r, c.info.User, false)
	}
	if err == nil && will.Size() > usualWillBytes {
		err = c.checkStoredBytes()
	}
	return will, err
}

// takeSession takes the lock, and returns the session to resume, or a new session. stored says that a new session will
// be stored, and so must fit the limits.
func (c *conn) takeSession(ctx context.Context, clean, stored bool) (_ *session.State, present bool, _ error) {
	if c.lock.owner != "" { // another user must not hold the lock even briefly, which would keep the owner out
		if state, _ := c.b.store.session(ctx, c.lock.name); state != nil { // an error comes again below
			if err := c.lock.checkOwner(state.Owner); err != nil {
				return nil, false, err
			}
		}
	}

	if err := c.lock.take(ctx, c.info); err != nil {
		return nil, false, err
	}
	state, err := c.lock.load(ctx)
	known := c.lock.stored
	if clean && errors.Is(err, errUnreadable) {
		err = c.lock.deleteSession(ctx)
	} else if state != nil {
		if err = c.lock.checkOwner(state.Owner); err == nil {
			present, err = c.b.applyDeadlines(ctx, c.lock, state, clean)
		}
	}
	if err != nil || present {
		return state, present, err
	}

	if stored && !known {
		count, err := c.b.store.Count(ctx, sessionsDir)
		if err != nil {
			return nil, false, err
		}
		if count >= c.b.cfg.SessionsMax {
			c.b.g.limits.Reached("SessionsMax", c.b.cfg.SessionsMax, c.info.User, "cure", sessionsCure)
			return nil, false, refusal(packet.QuotaExceeded, "%d sessions are stored, which is SessionsMax", count)
		}
		if err := c.checkStoredBytes(); err != nil {
			return nil, false, err
		}
	}
	return &session.State{ClientID: c.info.ID, Saved: c.b.dates.later()}, false, nil
}

func (c *conn) connack(p *packet.Connect, present bool, expiry uint32) *packet.Connack {
	ack := &packet.Connack{SessionPresent: present, Properties: packet.Properties{
		ReceiveMaximum: receiveMax, TopicAliasMaximum: aliasesMax, MaximumPacketSize: uint32(c.b.packetBytesMax),
	}}
	if p.ClientID == "" {
		ack.Properties.AssignedClientID = c.info.ID
	}
	if seconds := uint16(c.keepAlive / time.Second); seconds != p.KeepAlive {
		ack.Properties.ServerKeepAlive = packet.Some(seconds)
	}
	if expiry != p.Properties.SessionExpiry.Value {
		ack.Properties.SessionExpiry = packet.Some(expiry)
	}
	return ack
}

// accept gives the connection its session, and adds it to the feed. From then on only run ends the connection.
func (c *conn) accept(s *session.Session, state *session.State, from session.Offsets) error {
	f := c.b.feed
	subs := s.Subscriptions()
	f.mu.Lock() // no snapshot may see the session without its position
	defer f.mu.Unlock()

	c.mu.Lock()
	if c.mu.stopped {
		c.mu.Unlock()
		return context.Cause(c.ctx)
	}
	c.durable = state.Expiry > 0
	c.reader.SizeMax = c.b.packetBytesMax
	c.reader.Reserve = c.reservePacket
	c.mu.s = s
	c.mu.expiry = state.Expiry
	c.mu.will = state.Will
	c.mu.saved = time.Now()
	s.RetainedPaused = !c.b.retained.loaded.Load()
	c.mu.Unlock()

	f.joinLocked(c, subs, from)
	return nil
}
