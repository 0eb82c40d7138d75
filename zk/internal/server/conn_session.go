package server

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A session outlives its connections, and may move between servers. Its client must never see an older state after a
// move, and a write from its old connection must never follow one from the new.
//
// openSession waits until the server serves, and has applied the client's last zxid (catchUp). It then commits an
// entry that creates or attaches the session (negotiate), registers the connection, and responds. Local and
// read-only sessions have no such entry.

// passwordBytes is the length of a session's password.
const passwordBytes = 16

var (
	errRefused      = errors.New("zk: session refused")
	errSessionsMany = errors.New("zk: as many sessions as SessionsMax allows")
	errSessionsFast = errors.New("zk: more new sessions than SessionRateMax allows")
)

// openSession makes a new session, or moves one here, and answers the client.
func (s *Server) openSession(ctx context.Context, c *conn, hello *jute.ConnectRequest) error {
	if !s.interceptHello(c, hello) {
		return errInjected
	}
	readOnly, err := s.waitServing(ctx, hello.ReadOnly)
	if err != nil {
		return err
	}
	foreign, err := s.catchUp(ctx, c, hello.LastZxidSeen, readOnly)
	if err != nil {
		return err
	}

	s.stats.hellos.Add(1)
	c.kinds = hello.ShowKinds
	if readOnly {
		return s.openReadOnly(c, hello)
	}

	answer := jute.ConnectResponse{Password: make([]byte, passwordBytes), HasReadOnly: hello.HasReadOnly}
	var timeout int32
	c.lease.opened = time.Since(s.started)
	if err = foreign; err == nil {
		timeout, err = s.negotiate(ctx, c, hello)
	}
	if err == nil {
		answer.Timeout, answer.SessionID, answer.Password = timeout, c.session, s.password(c.session)
		c.timeout = time.Duration(timeout) * time.Millisecond
		if !s.register(c) {
			return errSessionClosed
		}
	}
	if err != nil && !errors.Is(err, errRefused) {
		return err
	}

	c.append(jute.EndFrame(answer.Append(jute.BeginFrame(nil)), 0))
	if err != nil {
		c.finishOutput()
		s.goroutines.Go(c.write)
	}
	return err
}

// catchUp waits until this server has applied the last zxid that the client has seen. foreign means that no server
// has that zxid: the client comes from a former ensemble, and its session has ended. err means that another server
// may have it.
func (s *Server) catchUp(ctx context.Context, c *conn, seen int64, readOnly bool) (foreign, err error) {
	behind := func() error {
		if here := s.tree.Load().Published(); seen > here {
			return fmt.Errorf("%w: client has seen zxid %#x, this server %#x", errRefused, seen, here)
		}
		return nil
	}
	if err := behind(); err == nil || readOnly {
		return nil, err
	}
	// After a sync, this server has every zxid that a client can have seen.
	if o, ok := s.ask(ctx, &submission{kind: workSync, conn: c}); !ok || o.code != jute.CodeOK {
		return nil, behind()
	}
	return behind(), nil
}

// negotiate returns the session's timeout in ms, or errRefused.
func (s *Server) negotiate(ctx context.Context, c *conn, hello *jute.ConnectRequest) (timeout int32, err error) {
	timeout = int32(s.clampTimeout(hello.Timeout).Milliseconds())
	txn := tree.Txn{Kind: tree.KindAttachSession, Session: hello.SessionID, Timeout: timeout, Owner: uint8(s.cfg.ID)}
	switch {
	case txn.Session == 0:
		if err := s.admitSession(c, hello.Reserved); err != nil {
			return 0, err
		}
		txn.Kind, txn.Session = tree.KindCreateSession, s.newSessionID()
	case !s.ownsSession(hello):
		c.pauseRefused()
		return 0, fmt.Errorf("%w: wrong password for %v", errRefused, sessionID(txn.Session))
	}

	c.session = txn.Session
	if txn.Kind == tree.KindAttachSession {
		if err := s.endFormer(ctx, c); err != nil {
			return 0, err
		}
	}
	switch {
	case txn.Kind == tree.KindCreateSession && s.cfg.LocalSessions:
		s.locals.add(c.session, timeout, s.now())
		c.local.Store(true)
		return timeout, nil
	case s.locals.resume(c.session, timeout, s.now()):
		c.local.Store(true)
		return timeout, nil
	}

	o, ok := s.ask(ctx, &submission{kind: workWrite, session: c.session, txn: tree.AppendTxn(nil, &txn), conn: c})
	switch {
	case ok && o.code == jute.CodeSessionExpired:
		return 0, fmt.Errorf("%w: %v has expired", errRefused, sessionID(c.session))
	case !ok || o.code != jute.CodeOK:
		return 0, fmt.Errorf("zk: session neither made nor attached: %w", o.code)
	case txn.Kind == tree.KindAttachSession:
		s.stats.revalidated.Add(1)
	}
	return timeout, nil
}

// endFormer closes the session's previous connection to this server, so that its requests cannot follow the attach.
// Attaching a local session makes no entry, so endFormer commits an empty entry to wait for the earlier writes.
func (s *Server) endFormer(ctx context.Context, c *conn) error {
	s.endSession(c.session, errSessionMoved)
	if !s.locals.has(c.session) {
		return nil
	}
	none := tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindNone})
	if o, ok := s.ask(ctx, &submission{kind: workWrite, txn: none, conn: c}); !ok || o.code != jute.CodeOK {
		return fmt.Errorf("zk: local session not taken up again: %w", o.code)
	}
	if s.isGlobal(c.session) { // an upgrade to a global session was in flight
		s.locals.remove(c.session)
	}
	return nil
}

// admitSession returns an error if a new session would exceed SessionsMax or SessionRateMax.
func (s *Server) admitSession(c *conn, reserved bool) error {
	sessions, extra, newSessions := s.tree.Load().Stats().Sessions+int64(s.locals.len()), int64(0), &s.newSessions
	if reserved {
		extra, newSessions = reservedMax, &s.newReservedSessions
	}
	if limit := s.cfg.SessionsMax; limit > 0 && sessions-extra >= int64(limit) {
		return fmt.Errorf("%w: %d", errSessionsMany, sessions)
	}
	if ip := remoteIP(c.net); ip == nil || loopback.IsHost(ip.String()) || s.cfg.SessionRateMax < 0 {
		return nil
	}
	if !newSessions.take(s.cfg.SessionRateMax, time.Since(s.started)) {
		return errSessionsFast
	}
	return nil
}

// ownsSession says whether the client knows its session's password.
func (s *Server) ownsSession(hello *jute.ConnectRequest) bool {
	return s.tree.Load().Property(secretProperty) != nil && hmac.Equal(hello.Password, s.password(hello.SessionID))
}

func (s *Server) clampTimeout(ms int32) time.Duration {
	return min(max(time.Duration(ms)*time.Millisecond, s.cfg.MinSessionTimeout), s.cfg.MaxSessionTimeout)
}

// newSessionID draws an id that cannot be guessed, but for its first byte, which
// names the server as ZooKeeper's do.
func (s *Server) newSessionID() int64 {
	b := s.randomBytes(8)
	b[0] = byte(s.cfg.ID)
	return int64(binary.BigEndian.Uint64(b))
}

// password is what proves that a client owns a session: a MAC of its id, so
// that any server can check it without having heard of it (S13).
func (s *Server) password(session int64) []byte {
	mac := hmac.New(sha256.New, s.tree.Load().Property(secretProperty))
	_ = binary.Write(mac, binary.BigEndian, session) // a hash does not fail
	return mac.Sum(nil)[:passwordBytes]
}

// register makes c the connection of its session. It closes an older connection, whose requests are dropped unless
// the loop has seen them. It returns false if the session has ended meanwhile, because endSession closes only
// registered connections.
func (s *Server) register(c *conn) bool {
	s.pub.Lock()
	if !s.lives(c) {
		s.pub.Unlock()
		return false
	}
	old := s.bySession[c.session]
	s.bySession[c.session] = c
	s.clients[c.id] = c
	c.stats.session.Store(c.session)
	s.pub.Unlock()
	if old != nil {
		old.close(errSessionMoved)
	}
	return true
}

// lives says whether a connection's session has not ended. The caller holds pub.
func (s *Server) lives(c *conn) bool {
	switch {
	case c.readOnly:
		return s.readOnly.isOpen()
	case s.aside.isOpen():
		return false
	case c.local.Load():
		return s.locals.has(c.session)
	}
	session, there := s.tree.Load().Session(c.session)
	return there && session.Owner == uint8(s.cfg.ID) // otherwise the session has ended or moved again
}

func (s *Server) unregister(c *conn) {
	s.pub.Lock()
	delete(s.clients, c.id)
	if s.bySession[c.session] == c {
		delete(s.bySession, c.session)
	}
	for s.watches.RemoveSome(&c.watcher, watchesAtATime) {
		s.pub.Unlock() // let the loop publish; events for c are dropped
		s.pub.Lock()
	}
	s.pub.Unlock()
}

const watchesAtATime = 4096

// localWrite prepares a write of a local session. It upgrades the session to a global one if the write creates an
// ephemeral and upgrading is enabled; otherwise it marks the write as local. It returns false if the connection must
// end.
func (q *requestReader) localWrite() bool {
	c, s := q.c, q.c.s
	if !s.cfg.LocalSessionsUpgrading || !makesEphemeral(&q.txn) {
		q.txn.Features |= tree.FeatureLocalSession
		return true
	}
	q.flush()
	if !c.waitIdle() {
		return false
	}
	txn := tree.Txn{Kind: tree.KindCreateSession, Session: c.session, Timeout: int32(c.timeout.Milliseconds()), Owner: uint8(s.cfg.ID)}
	o, ok := s.ask(c.ctx, &submission{kind: workWrite, session: c.session, txn: tree.AppendTxn(nil, &txn), conn: c})
	if !ok || o.code != jute.CodeOK {
		return false
	}
	c.local.Store(false)
	s.locals.remove(c.session)
	return true
}

// makesEphemeral reports whether a transaction creates an ephemeral znode.
func makesEphemeral(txn *tree.Txn) bool {
	is := func(op *jute.Op) bool {
		creates := op.Type == jute.OpCreate || op.Type == jute.OpCreate2
		return creates && (op.Flags == jute.FlagEphemeral || op.Flags == jute.FlagEphemeralSequential)
	}
	if txn.Kind == tree.KindOp {
		return is(&txn.Op)
	}
	for i := range txn.Ops {
		if is(&txn.Ops[i]) {
			return true
		}
	}
	return false
}

// waitServing waits until the server can serve a client, and reports whether it serves only reads. A read-only
// server returns an error at once unless readOnlyToo is set.
func (s *Server) waitServing(ctx context.Context, readOnlyToo bool) (readOnly bool, err error) {
	switch aside := s.aside.isOpen(); {
	case aside && readOnlyToo && s.readOnly.isOpen():
		return true, nil
	case aside:
		return false, errAside
	case s.serving.isOpen():
		return false, nil
	}
	select {
	case <-s.serving.channel():
		return false, nil
	case <-s.aside.channel():
		return false, errAside
	case <-s.readOnly.channel():
		if !readOnlyToo {
			return false, errReadOnlyBegins
		}
		return true, nil
	case <-ctx.Done():
		return false, errStranded
	}
}

// openReadOnly starts a session that ends with the connection, or resumes a global session for reading. A server
// without a quorum cannot declare a session expired, so it disconnects the client of an unknown session without a
// response.
func (s *Server) openReadOnly(c *conn, hello *jute.ConnectRequest) error {
	c.readOnly = true
	answer := jute.ConnectResponse{HasReadOnly: hello.HasReadOnly, ReadOnly: true}
	c.session = hello.SessionID
	switch {
	case c.session == 0:
		c.session, answer.Password = s.newSessionID(), s.randomBytes(passwordBytes)
	case !s.ownsSession(hello):
		c.pauseRefused()
		return fmt.Errorf("%w: wrong password for %v", errRefused, sessionID(c.session))
	case !s.isGlobal(c.session):
		return fmt.Errorf("%w: %v is not known here", errRefused, sessionID(c.session))
	default:
		answer.Password = s.password(c.session)
	}
	c.timeout = s.clampTimeout(hello.Timeout)
	answer.Timeout, answer.SessionID = int32(c.timeout.Milliseconds()), c.session
	if !s.register(c) {
		return errReadOnlyEnds
	}
	c.append(jute.EndFrame(answer.Append(jute.BeginFrame(nil)), 0))
	return nil
}

// isGlobal says whether the tree knows a session.
func (s *Server) isGlobal(session int64) bool {
	_, there := s.tree.Load().Session(session)
	return there
}

// handleReadOnly handles a request other than a read on a read-only connection.
func (q *requestReader) handleReadOnly(h *jute.RequestHeader) error {
	switch h.Op {
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL, jute.OpDelete, jute.OpDeleteContainer, jute.OpSetData,
		jute.OpSetACL, jute.OpMulti, jute.OpCheck, jute.OpSync, jute.OpReconfig:
		return q.answer(h, jute.CodeNotReadOnly)
	case jute.OpCloseSession:
		if q.c.s.isGlobal(q.c.session) {
			return q.answer(h, jute.CodeNotReadOnly)
		}
		return q.closeHere(h)
	}
	return q.unknown(h)
}

// closeHere ends a session that nobody else knows.
func (q *requestReader) closeHere(h *jute.RequestHeader) error {
	if err := q.answer(h, jute.CodeOK); err != nil {
		return err
	}
	q.c.finishOutput()
	return errSessionClosed
}

// asksForLeases reports whether a request is the one by which our client asks for leases; see jute.LeasePath. A
// read-only session has no leader to renew it, and a connection asks only once.
func (c *conn) asksForLeases(h *jute.RequestHeader, body jute.Reader) bool {
	if h.Op != jute.OpCheckWatches || c.readOnly {
		return false
	}
	return c.lease.clock.Load() == nil && body.String() == jute.LeasePath
}

// startLeases responds to that request with the first lease.
func (q *requestReader) startLeases(h *jute.RequestHeader) error {
	c := q.c
	clock := &clientClock{server: time.Since(c.s.started)}
	q.flush()
	if !c.waitIdle() {
		return errClosing
	}
	c.reply(h.Xid, jute.CodeOK, &jute.LeaseTime{Nanos: int64(clock.at(c.lease.opened))})
	c.lease.clock.Store(clock)
	return nil
}
