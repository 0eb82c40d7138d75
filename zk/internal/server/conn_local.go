package server

import (
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// Two kinds of sessions have no entry in the replicated log, so only this server knows them. A local session
// (Config.LocalSessions) may write, but may own no ephemerals. A read-only session is served while the server has no
// quorum, and ends with its connection. Sessions that the log records are called global.

// prepareLocalWrite prepares a write of a local session. It upgrades the session to a global one if the write creates
// an ephemeral and upgrading is enabled; otherwise it marks the write as local. It returns false if the connection must
// end.
func (q *requestReader) prepareLocalWrite() bool {
	c, f := q.c, q.c.front
	if !f.cfg.LocalSessionsUpgrading || !makesEphemeral(&q.txn) {
		q.txn.Features |= tree.FeatureLocalSession
		return true
	}
	if !q.awaitEarlierReplies() {
		return false
	}
	if err := f.commitSession(c.ctx, c, tree.KindCreateSession, int32(c.timeout.Milliseconds())); err != nil {
		return false
	}
	c.hasLocalSession.Store(false)
	f.localSessions.remove(c.session)
	return true
}

// makesEphemeral reports whether a transaction creates an ephemeral znode.
func makesEphemeral(txn *tree.Txn) bool {
	createsEphemeral := func(op *jute.Op) bool {
		creates := op.Type == jute.OpCreate || op.Type == jute.OpCreate2
		return creates && (op.Flags == jute.FlagEphemeral || op.Flags == jute.FlagEphemeralSequential)
	}
	if txn.Kind == tree.KindOp {
		return createsEphemeral(&txn.Op)
	}
	for i := range txn.Ops {
		if createsEphemeral(&txn.Ops[i]) {
			return true
		}
	}
	return false
}

// openReadOnly starts a session that ends with the connection, or resumes a global session for reading. A server
// without a quorum cannot declare a session expired, so it disconnects the client of an unknown session without a
// response.
func (f *frontend) openReadOnly(c *conn, hello *jute.ConnectRequest) error {
	c.readOnly = true
	response := jute.ConnectResponse{HasReadOnly: hello.HasReadOnly, ReadOnly: true}
	c.session = hello.SessionID
	switch {
	case c.session == 0:
		c.session = f.newSessionID()
		response.Password = identity.RandomBytes(passwordBytes)
	case !f.passwordMatches(hello):
		c.delayRefusal()
		return fmt.Errorf("%w: wrong password for %v", errRefused, sessionID(c.session))
	case !f.isGlobal(c.session):
		return fmt.Errorf("%w: %v is not known here", errRefused, sessionID(c.session))
	default:
		response.Password = f.password(c.session)
	}
	c.timeout = f.cfg.ClampTimeout(hello.Timeout)
	response.Timeout = int32(c.timeout.Milliseconds())
	response.SessionID = c.session
	if !f.register(c) {
		return errReadOnlyEnds
	}
	c.appendConnectResponse(&response)
	return nil
}

// handleReadOnly handles a request other than a read on a read-only connection.
func (q *requestReader) handleReadOnly(h *jute.RequestHeader) error {
	switch h.Op {
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL, jute.OpDelete, jute.OpDeleteContainer, jute.OpSetData,
		jute.OpSetACL, jute.OpMulti, jute.OpCheck, jute.OpSync, jute.OpReconfig:
		return q.replyInOrder(h, jute.CodeNotReadOnly)
	case jute.OpCloseSession:
		if q.c.front.isGlobal(q.c.session) {
			return q.replyInOrder(h, jute.CodeNotReadOnly)
		}
		return q.closeLocalSession(h)
	}
	return q.rejectUnknownOp(h)
}

// closeLocalSession ends a local or read-only session, which needs no entry.
func (q *requestReader) closeLocalSession(h *jute.RequestHeader) error {
	if err := q.replyInOrder(h, jute.CodeOK); err != nil {
		return err
	}
	q.c.finishOutput()
	return errSessionClosed
}

// isGlobal reports whether the tree knows a session.
func (f *frontend) isGlobal(session int64) bool {
	_, there := f.tree.Load().Session(session)
	return there
}
