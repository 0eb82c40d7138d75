package server

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The leader keeps two facts about each session: its timer, and its owner, which is the server that the client is
// connected to. Only the leader expires sessions, and it accepts a session's writes only from the owner. Times are in
// ms of the session clock (sessionMillis).
//
// A client that reconnects to another server moves its session there, by a transaction of KindAttachSession. A local
// session is known only to its own server, and is not in the log.

// addSession records an applied session creation. A move that was proposed meanwhile keeps its owner.
func (l *leadership) addSession(id int64, timeout int32, owner zab.ServerID, now int64) {
	l.sessions.Add(id, timeout, now)
	if _, moved := l.sessionOwners[id]; !moved {
		l.sessionOwners[id] = owner
	}
}

// moveSession records an applied session move. Moves of this epoch were recorded when they were proposed.
func (l *leadership) moveSession(z zab.Zxid, id int64, timeout int32, owner zab.ServerID, now int64) {
	l.sessions.Add(id, timeout, now)
	if z <= l.inheritedZxid { // an earlier leader proposed the move
		l.sessionOwners[id] = owner
	}
}

func (l *leadership) removeSession(id int64) {
	l.sessions.Remove(id)
	delete(l.sessionOwners, id)
}

// admitSession refuses a transaction that does not come from the owner of its session. A move changes the owner as soon
// as it is proposed, so no write from the old server follows it in the log. A session without a known owner is
// admitted: its creation may not be applied yet, and the tree checks the session when it applies the transaction.
func (l *leadership) admitSession(from zab.ServerID, txn *tree.Txn, now int64) jute.Code {
	switch owner, known := l.sessionOwners[txn.Session]; {
	case txn.Kind == tree.KindAttachSession:
		l.sessionOwners[txn.Session] = from
	case txn.Kind == tree.KindCreateSession, txn.Features&tree.FeatureLocalSession != 0: // no owner or timer here
		return jute.CodeOK
	case known && owner != from:
		return jute.CodeSessionMoved
	}
	l.sessions.Touch(txn.Session, now)
	return jute.CodeOK
}

// expireSessions proposes to close the sessions that have timed out. They end when that is committed, not before
// (E4 in .github/IDS.md).
func (s *loop) expireSessions() {
	if s.lead == nil {
		return
	}
	if deadline, _ := s.lead.sessions.NextDeadline(); deadline <= s.sessionMillis() {
		for id := range s.grace.Excused { // sessions that a test keeps alive although they are silent
			s.lead.sessions.Touch(id, s.sessionMillis())
		}
	}

	s.expiredSessions = s.lead.sessions.Expired(s.sessionMillis(), s.expiredSessions[:0])
	for _, id := range s.expiredSessions {
		s.stats.SessionsExpired.Add(1)
		s.log.Info("session expired", "session", sessionID(id))
		s.proposeInternal(&tree.Txn{Kind: tree.KindCloseSession, Session: id})
	}
}

// ExpireAllSessions has a server that leads propose to close every session, and to delete the expired TTL znodes, which
// no client will come back to refresh. Whatever a client writes afterwards, a new session too, follows those proposals
// in the log. If the leadership is lost first, the sessions end by their timeouts, and the znodes at the next scan.
func (s *Server) ExpireAllSessions(ctx context.Context) {
	var lagging bool // an entry that is not applied yet may create a session
	expire := func(s *loop) {
		lagging = s.lead != nil && s.applied < s.lead.inheritedZxid
		if s.lead == nil || lagging {
			return
		}
		for _, stored := range s.tree.Load().Sessions(nil) {
			s.proposeInternal(&tree.Txn{Kind: tree.KindCloseSession, Session: stored.ID})
		}
		s.reaper.ReapExpired()
	}
	for s.onLoop(ctx, expire) && lagging {
		_ = retry.Sleep(ctx, time.Millisecond)
	}
}

// expireNow ends a session for a test, see intercept.Hook. Any goroutine may call it.
func (s *loop) expireNow(ctx context.Context, session int64) (existed bool) {
	if s.front.localSessions.has(session) {
		s.front.localSessions.remove(session)
		s.front.endSession(session, errSessionClosed)
		return true
	}
	known := make(chan bool, 1)
	s.inbox.push(event{kind: eventCall, call: func(s *loop) {
		global := s.front.isGlobal(session)
		known <- global
		if global && s.lead != nil {
			s.proposeInternal(&tree.Txn{Kind: tree.KindCloseSession, Session: session})
		}
	}})
	select {
	case existed = <-known:
	case <-s.ctx.Done():
	case <-ctx.Done():
	}
	return existed
}
