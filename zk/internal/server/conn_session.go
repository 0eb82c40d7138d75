package server

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A session outlives its connections, and may move between servers. Its client must never see an older state after a
// move, and a write from its old connection must never follow one from the new.
//
// openSession waits until the server serves, and has applied the client's last zxid (catchUp). It then commits an
// entry that creates the session, or attaches it, which makes this server its owner (negotiate). Last, it registers the
// connection, and responds. Local and read-only sessions have no such entry.
//
// Our own client may then ask for leases, which tell it when its session's timer was last restarted (asksForLeases).

// passwordBytes is the length of a session's password.
const passwordBytes = 16

var (
	errRefused      = errors.New("zk: session refused")
	errSessionsMany = errors.New("zk: as many sessions as SessionsMax allows")
	errSessionsFast = errors.New("zk: more new sessions than SessionRateMax allows")
)

// openSession makes a new session, or moves one here, and answers the client.
func (f *frontend) openSession(ctx context.Context, c *conn, hello *jute.ConnectRequest) error {
	if !f.interceptHello(c, hello) { // a test's hook
		return errInjected
	}
	readOnly, err := f.waitServing(ctx, hello.ReadOnly)
	if err != nil {
		return err
	}

	// behindClient is an error while the client has seen a later zxid than this server. A sync may cure that.
	behindClient := f.checkZxid(hello.LastZxidSeen)
	caughtUp := false
	if behindClient != nil && !readOnly {
		caughtUp = f.catchUp(ctx, c)
		behindClient = f.checkZxid(hello.LastZxidSeen)
	}
	if behindClient != nil && !caughtUp {
		return behindClient // no sync was possible: hang up, since another server may have the zxid
	}

	f.stats.ConnectRequests.Add(1)
	c.showKinds = hello.ShowKinds
	if readOnly {
		return f.openReadOnly(c, hello)
	}
	if behindClient != nil { // not even the leader has the zxid, so the session belongs to a former ensemble
		f.respondExpired(c, hello)
		return behindClient
	}

	c.lease.opened = time.Since(f.started) // the first lease: the session's timer restarts no earlier than this
	timeout, err := f.negotiate(ctx, c, hello)
	if errors.Is(err, errRefused) {
		f.respondExpired(c, hello)
	}
	if err != nil {
		return err
	}
	response := jute.ConnectResponse{Timeout: timeout, SessionID: c.session, Password: f.password(c.session), HasReadOnly: hello.HasReadOnly}
	c.timeout = time.Duration(timeout) * time.Millisecond
	if !f.register(c) {
		return errSessionClosed
	}
	c.appendConnectResponse(&response)
	return nil
}

// respondExpired tells the client that its session has expired, and ends the connection after that response.
func (f *frontend) respondExpired(c *conn, hello *jute.ConnectRequest) {
	c.appendConnectResponse(&jute.ConnectResponse{Password: make([]byte, passwordBytes), HasReadOnly: hello.HasReadOnly})
	c.finishOutput()
	f.goroutines.Go(c.runWriter)
}

func (c *conn) appendConnectResponse(r *jute.ConnectResponse) {
	c.appendOutput(jute.EndFrame(r.Append(jute.BeginFrame(nil)), 0))
}

// checkZxid returns an error if a client has seen a later zxid than this server has published.
func (f *frontend) checkZxid(seen int64) error {
	if here := f.tree.Load().Published(); seen > here {
		return fmt.Errorf("%w: client has seen zxid %#x, this server %#x", errRefused, seen, here)
	}
	return nil
}

// catchUp syncs with the leader, and reports whether that has succeeded. This server then has every zxid that a client
// of this ensemble can have seen.
func (f *frontend) catchUp(ctx context.Context, c *conn) bool {
	o, ok := f.submitAndWait(ctx, &submission{kind: peer.WorkSync, conn: c})
	return ok && o.code == jute.CodeOK
}

// negotiate creates or resumes the session that the client asks for, and returns its timeout in ms. An error that wraps
// errRefused means that the client is to be told that its session has expired.
func (f *frontend) negotiate(ctx context.Context, c *conn, hello *jute.ConnectRequest) (timeout int32, err error) {
	timeout = int32(f.cfg.ClampTimeout(hello.Timeout).Milliseconds())
	if hello.SessionID == 0 {
		return timeout, f.createSession(ctx, c, hello, timeout)
	}
	return timeout, f.resumeSession(ctx, c, hello, timeout)
}

func (f *frontend) createSession(ctx context.Context, c *conn, hello *jute.ConnectRequest, timeout int32) error {
	if err := f.checkSessionLimits(c, hello.Reserved); err != nil {
		return err
	}
	c.session = f.newSessionID()
	if f.cfg.LocalSessions {
		f.localSessions.add(c.session, timeout, f.sessionMillis())
		c.hasLocalSession.Store(true)
		return nil
	}
	return f.commitSession(ctx, c, tree.KindCreateSession, timeout)
}

func (f *frontend) resumeSession(ctx context.Context, c *conn, hello *jute.ConnectRequest, timeout int32) error {
	if !f.passwordMatches(hello) {
		c.delayRefusal()
		return fmt.Errorf("%w: wrong password for %v", errRefused, sessionID(hello.SessionID))
	}
	c.session = hello.SessionID
	if err := f.closePrevious(ctx, c); err != nil {
		return err
	}

	if f.localSessions.resume(c.session, timeout, f.sessionMillis()) {
		c.hasLocalSession.Store(true)
		return nil
	}
	if err := f.commitSession(ctx, c, tree.KindAttachSession, timeout); err != nil {
		return err
	}
	f.stats.SessionsRevalidated.Add(1)
	return nil
}

// commitSession commits the entry that creates c's session, or attaches it to this server.
func (f *frontend) commitSession(ctx context.Context, c *conn, kind tree.Kind, timeout int32) error {
	txn := tree.Txn{Kind: kind, Session: c.session, Timeout: timeout, Owner: uint8(f.cfg.ID)}
	o, ok := f.submitAndWait(ctx, &submission{kind: peer.WorkWrite, session: c.session, txn: tree.AppendTxn(nil, &txn), conn: c})
	switch {
	case ok && o.code == jute.CodeSessionExpired:
		return fmt.Errorf("%w: %v has expired", errRefused, sessionID(c.session))
	case !ok || o.code != jute.CodeOK:
		return fmt.Errorf("zk: session could not be created or resumed: %w", o.code)
	}
	return nil
}

// closePrevious closes the session's previous connection to this server, so that its requests cannot follow the attach.
// Attaching a local session makes no entry, so closePrevious commits an empty entry to wait for the earlier writes.
func (f *frontend) closePrevious(ctx context.Context, c *conn) error {
	f.endSession(c.session, errSessionMoved)
	if !f.localSessions.has(c.session) {
		return nil
	}
	none := tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindNone})
	if o, ok := f.submitAndWait(ctx, &submission{kind: peer.WorkWrite, txn: none, conn: c}); !ok || o.code != jute.CodeOK {
		return fmt.Errorf("zk: local session could not be resumed: %w", o.code)
	}
	if f.isGlobal(c.session) { // an upgrade to a global session was in flight
		f.localSessions.remove(c.session)
	}
	return nil
}

// checkSessionLimits returns an error if a new session would exceed SessionsMax or SessionRateMax. reserved marks a
// broker's session, which has an allowance beyond those limits.
func (f *frontend) checkSessionLimits(c *conn, reserved bool) error {
	sessions := f.tree.Load().Stats().Sessions + int64(f.localSessions.len())
	extra := int64(0)
	newSessions := &f.newSessions
	if reserved {
		extra = limits.ReservedMax
		newSessions = &f.newReservedSessions
	}
	if limit := f.cfg.SessionsMax; limit > 0 && sessions-extra >= int64(limit) {
		return fmt.Errorf("%w: %d", errSessionsMany, sessions)
	}
	if !limits.IsRemote(c.net) || f.cfg.SessionRateMax < 0 {
		return nil
	}
	if !newSessions.Take(f.cfg.SessionRateMax, time.Since(f.started)) {
		return errSessionsFast
	}
	return nil
}

// passwordMatches reports whether the client knows its session's password.
func (f *frontend) passwordMatches(hello *jute.ConnectRequest) bool {
	return f.tree.Load().Property(identity.SecretProperty) != nil && hmac.Equal(hello.Password, f.password(hello.SessionID))
}

// newSessionID returns a random session id. As in ZooKeeper, its first byte is the server's id.
func (f *frontend) newSessionID() int64 {
	b := identity.RandomBytes(8)
	b[0] = byte(f.cfg.ID)
	return int64(binary.BigEndian.Uint64(b))
}

// password returns a session's password. It is a MAC of the id, so every server can check it without storing it.
func (f *frontend) password(session int64) []byte {
	mac := hmac.New(sha256.New, f.tree.Load().Property(identity.SecretProperty))
	_ = binary.Write(mac, binary.BigEndian, session) // a hash does not fail
	return mac.Sum(nil)[:passwordBytes]
}

// register makes c the connection of its session. It closes an older connection, whose requests are dropped unless
// the loop has seen them. It returns false if the session has ended meanwhile, because endSession closes only
// registered connections.
func (f *frontend) register(c *conn) bool {
	f.publishMu.Lock()
	if !f.sessionIsAlive(c) {
		f.publishMu.Unlock()
		return false
	}
	old := f.bySession[c.session]
	f.bySession[c.session] = c
	f.clients[c.id] = c
	c.stats.session.Store(c.session)
	f.publishMu.Unlock()
	if old != nil {
		old.close(errSessionMoved)
	}
	return true
}

// sessionIsAlive reports whether a connection's session has not ended. The caller holds publishMu.
func (f *frontend) sessionIsAlive(c *conn) bool {
	switch {
	case c.readOnly:
		return f.readOnly.isSet()
	case f.steppedAside.isSet():
		return false
	case c.hasLocalSession.Load():
		return f.localSessions.has(c.session)
	}
	session, there := f.tree.Load().Session(c.session)
	return there && session.Owner == uint8(f.cfg.ID) // otherwise the session has ended or moved again
}

func (f *frontend) unregister(c *conn) {
	f.publishMu.Lock()
	delete(f.clients, c.id)
	if f.bySession[c.session] == c {
		delete(f.bySession, c.session)
	}
	for f.watches.RemoveSome(&c.watcher, watchesAtATime) {
		f.publishMu.Unlock() // let the loop publish; events for c are dropped
		f.publishMu.Lock()
	}
	f.publishMu.Unlock()
}

// watchesAtATime is how many watches unregister removes before it releases publishMu.
const watchesAtATime = 4096

// waitServing waits until the server can serve a client, and reports whether it serves only reads. A read-only
// server returns an error at once unless acceptsReadOnly is set. A server that has stepped aside, because of a fault of
// its disk, does not wait either.
func (f *frontend) waitServing(ctx context.Context, acceptsReadOnly bool) (readOnly bool, err error) {
	switch aside := f.steppedAside.isSet(); {
	case aside && acceptsReadOnly && f.readOnly.isSet():
		return true, nil
	case aside:
		return false, errSteppedAside
	case f.serving.isSet():
		return false, nil
	}
	select {
	case <-f.serving.channel():
		return false, nil
	case <-f.steppedAside.channel():
		return false, errSteppedAside
	case <-f.readOnly.channel():
		if !acceptsReadOnly {
			return false, errReadOnlyBegins
		}
		return true, nil
	case <-ctx.Done():
		return false, errNoLeader
	}
}

// asksForLeases reports whether a request is the one by which our client asks for leases: a checkWatches of
// jute.LeasePath. A lease tells the client, on its own clock, when a leader last restarted its session's timer. A
// read-only session has no leader to renew it, and a connection asks only once.
func (c *conn) asksForLeases(h *jute.RequestHeader, body jute.Reader) bool {
	if h.Op != jute.OpCheckWatches || c.readOnly {
		return false
	}
	return c.lease.clock.Load() == nil && body.String() == jute.LeasePath
}

// startLeases responds to a client's request for leases with the first lease.
func (q *requestReader) startLeases(h *jute.RequestHeader) error {
	c := q.c
	clock := &clientClock{server: time.Since(c.front.started)} // the client's clock counts from this request
	if !q.awaitEarlierReplies() {
		return errClosing
	}
	c.reply(h.Xid, jute.CodeOK, &jute.LeaseTime{Nanos: int64(clock.at(c.lease.opened))})
	c.lease.clock.Store(clock)
	return nil
}
