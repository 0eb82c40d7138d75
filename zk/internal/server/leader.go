package server

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/session"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The leader turns the requests of all servers into one history. An entry must have the same effect on every server,
// and a session's writes must keep their order when its client moves to another server.
//
// The leader accepts each server's work in sequence (onWork), and checks that this server may write for the session
// (admitSession). It adds what could differ between servers, such as the time and the feature flags, and proposes the
// entry (admitWrite). Work that cannot be proposed yet waits in order of arrival (retryBacklog).

// entriesAtATime is the number of entries that share an allocation. They also leave the in-memory history together.
const entriesAtATime = 64

// leadership is an established leader's state other than the history. It ends with the epoch.
type leadership struct {
	sessions  *session.Table
	owners    map[int64]zab.ServerID // the server that a session is attached to, by the newest entry proposed
	history   zab.Zxid               // the last entry of earlier epochs
	origins   map[zab.ServerID]*origin
	barriers  map[uint64]admitted // by token
	renewals  map[uint64]admitted // touches that wait for a quorum, by token
	token     uint64
	backlog   []admitted // waits for space in the protocol's queue
	lastTime  int64      // ms, of the newest entry
	secret    bool       // the session secret was proposed
	moved     bool       // a new identity was proposed, see relocate
	entries   byteSlab
	treeBytes int64 // the tree's memory at the first write
}

// origin tracks the sequence of work from one server; see fence.
type origin struct{ nonce, next uint64 }

// admitted is a piece of work that was accepted from a server.
type admitted struct {
	from zab.ServerID
	work peerWork
}

// becomeLeader starts a leadership: every session gets its whole timeout anew.
func (s *loop) becomeLeader() {
	s.lead = &leadership{
		sessions: session.New(session.Config{
			TickMillis:       s.cfg.TickTime.Milliseconds(),
			MinTimeoutMillis: int32(s.cfg.MinSessionTimeout.Milliseconds()),
			MaxTimeoutMillis: int32(s.cfg.MaxSessionTimeout.Milliseconds()),
		}),
		owners:   make(map[int64]zab.ServerID),
		origins:  make(map[zab.ServerID]*origin),
		barriers: make(map[uint64]admitted),
		renewals: make(map[uint64]admitted),
		history:  s.peer.Status().LastZxid,
	}
	s.ledger.Lead()
	now := s.now()
	for _, e := range s.tree.Load().Sessions(nil) {
		s.lead.sessions.Add(e.ID, e.Timeout, now)
		if e.Owner != 0 {
			s.lead.owners[e.ID] = zab.ServerID(e.Owner)
		}
	}
	s.noteGap()
	s.ensureMembership()
	s.ensureIdentity()
	s.ensureSecret()
	s.resubmit()
	s.oldLeader = false
	s.touchAgain()
	s.checkServing()
	s.offerSnapshots()
}

// advanceClock moves the session clock to now, a time since started, but by at most one TickTime.
func (s *loop) advanceClock(now time.Duration) {
	s.sessionClock.Add(int64(min(now-s.tickedAt, s.cfg.TickTime)))
	s.tickedAt = now
}

func (s *loop) ensureSecret() {
	if s.tree.Load().Property(secretProperty) != nil || s.lead.secret {
		return
	}
	s.lead.secret = true
	s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: secretProperty, Value: s.randomBytes(secretBytes)})
}

func (s *loop) proposeInternal(txn *tree.Txn) {
	s.admit(zab.ServerID(s.cfg.ID), &peerWork{Kind: workWrite, Data: tree.AppendTxn(nil, txn)})
}

func (l *leadership) addSession(id int64, timeout int32, owner zab.ServerID, now int64) {
	l.sessions.Add(id, timeout, now)
	if _, moved := l.owners[id]; !moved {
		l.owners[id] = owner
	}
}

// moveSession records an applied session move. Moves of this epoch were recorded when they were proposed.
func (l *leadership) moveSession(z zab.Zxid, id int64, timeout int32, owner zab.ServerID, now int64) {
	l.sessions.Add(id, timeout, now)
	if z <= l.history {
		l.owners[id] = owner
	}
}

func (l *leadership) removeSession(id int64) {
	l.sessions.Remove(id)
	delete(l.owners, id)
}

// onWork accepts work from another server if it is next in that server's sequence.
func (l *leadership) onWork(s *loop, from zab.ServerID, w *peerWork) {
	if w.Kind == workFence {
		l.origins[from] = &origin{nonce: w.Nonce, next: 1}
		s.sendWork(from, &peerWork{Kind: workFenced, Nonce: w.Nonce, Session: confirmsTouches, Zxid: s.peer.Status().LastZxid})
		return
	}
	o := l.origins[from]
	if o == nil || o.nonce != w.Nonce || o.next != w.Index {
		return // stale, or after a lost message that the sender will learn of
	}
	o.next++
	if w.Kind == workTouch {
		s.renew(from, w)
		return
	}
	s.admit(from, w)
}

// admit handles work for the leader in order of arrival.
func (s *loop) admit(from zab.ServerID, w *peerWork) {
	if len(s.lead.backlog) > 0 || !s.tryAdmit(from, w) {
		s.lead.backlog = append(s.lead.backlog, admitted{from, *w})
		if w.Seq != 0 {
			s.lead.sessions.Touch(w.Session, s.now()) // touches do not wait behind writes
		}
	}
}

// retryBacklog retries the work that had to wait, unless its origin has sent a new nonce.
func (s *loop) retryBacklog() {
	if s.lead == nil || len(s.lead.backlog) == 0 {
		return
	}
	done := 0
	for i := range s.lead.backlog {
		a := &s.lead.backlog[i]
		if s.lead.isCurrent(a.from, &a.work) && !s.tryAdmit(a.from, &a.work) {
			break
		}
		done++
	}
	s.lead.backlog = slices.Delete(s.lead.backlog, 0, done)
}

// isCurrent reports whether work belongs to its origin's current sequence.
func (l *leadership) isCurrent(from zab.ServerID, w *peerWork) bool {
	o := l.origins[from]
	return w.Nonce == 0 || (o != nil && o.nonce == w.Nonce)
}

// tryAdmit returns false if the protocol's queue is full, or this server has to
// apply more before it can answer.
func (s *loop) tryAdmit(from zab.ServerID, w *peerWork) bool {
	switch w.Kind {
	case workWrite:
		return s.admitWrite(from, w)
	case workReconfig:
		return s.admitReconfig(from, w)
	case workSync:
		s.lead.token++
		s.lead.barriers[s.lead.token] = admitted{from, *w}
		if err := s.peer.Barrier(s.lead.token); err != nil {
			delete(s.lead.barriers, s.lead.token) // no longer leading: the sync goes to the next leader
		}
	}
	return true
}

// admitSession decides whether a server may submit this transaction for a session now. Only the server that the client
// is attached to may write for it. A session moves when the move is proposed, so no write from the old server follows
// the move, and the next leader finds the move in the history. An unknown session may be one that this leader has not
// applied yet, so applying the entry decides.
func (l *leadership) admitSession(from zab.ServerID, txn *tree.Txn, now int64) jute.Code {
	switch owner, known := l.owners[txn.Session]; {
	case txn.Kind == tree.KindAttachSession:
		l.owners[txn.Session] = from
	case txn.Kind == tree.KindCreateSession, txn.Features&tree.FeatureLocalSession != 0: // no entry records its server
		return jute.CodeOK
	case known && owner != from:
		return jute.CodeSessionMoved
	}
	l.sessions.Touch(txn.Session, now)
	return jute.CodeOK
}

// admitWrite resolves what the entry must not depend on (R5), and proposes it.
func (s *loop) admitWrite(from zab.ServerID, w *peerWork) bool {
	if s.applied < s.lead.history {
		return false // not all session moves are known yet
	}
	if err := tree.DecodeTxn(w.Data, &s.admitting); err != nil {
		s.log.Error("undecodable transaction", "from", from, "err", err)
		s.reply(from, w, peerWork{Kind: workRejected, Code: jute.CodeMarshallingError})
		return true
	}
	txn := &s.admitting
	if txn.Session != 0 && w.Seq != 0 {
		if code := s.lead.admitSession(from, txn, s.now()); code != jute.CodeOK {
			s.reply(from, w, peerWork{Kind: workRejected, Code: code})
			return true
		}
	}

	encoded := w.Data
	if size := envelopeBytes + len(encoded); !s.hasMemoryFor(txn, size) || (!s.ledger.Covered(size) && !s.hasSpaceFor(txn, size)) {
		if !s.logsRefusal(from) {
			s.reply(from, w, peerWork{Kind: workRejected, Code: jute.CodeQuotaExceeded})
			return true
		}
		encoded = tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindError, Session: txn.Session, Code: jute.CodeQuotaExceeded})
	}

	data := appendEnvelope(s.lead.entries.take(envelopeBytes+len(encoded), entriesAtATime-1), envelope{
		Origin: from, Seq: w.Seq, DigestZxid: s.applied, Digest: s.tree.Load().Digest(),
	})
	data = append(data, encoded...)
	tree.StampTxn(data[envelopeBytes:], txn.Features&^leaderFeatures|s.cfg.features(), s.leaderTime())
	_, err := s.peer.Propose(data)
	if err == nil {
		s.stats.proposed(len(data))
		s.ledger.Proposed(len(data))
	}
	return !mustWait(err)
}

// onBarrier responds to a sync or a touch, once it is confirmed that this server was the leader when that arrived.
func (s *loop) onBarrier(b zab.Barrier) {
	if s.lead == nil {
		return
	}
	if a, ok := s.lead.renewals[b.Token]; ok {
		delete(s.lead.renewals, b.Token)
		s.confirmRenewal(&a)
		return
	}
	a, ok := s.lead.barriers[b.Token]
	if !ok {
		return
	}
	delete(s.lead.barriers, b.Token)
	s.reply(a.from, &a.work, peerWork{Kind: workSynced, Zxid: b.Zxid})
}

// reply sends a response to the requesting server, which may be this one.
func (s *loop) reply(to zab.ServerID, asked *peerWork, response peerWork) {
	response.Seq, response.Nonce = asked.Seq, asked.Nonce
	if to == zab.ServerID(s.cfg.ID) {
		s.onAnswer(&response)
		return
	}
	if s.lead.isCurrent(to, asked) {
		s.sendWork(to, &response)
	}
}

func (s *Server) sendWork(to zab.ServerID, w *peerWork) {
	if l := s.link(to); l != nil {
		l.sendWork(w)
	}
}

// expireSessions proposes to close the sessions that have timed out. They end when that is committed, not before (E4).
func (s *loop) expireSessions() {
	if s.lead == nil {
		return
	}
	s.expired = s.lead.sessions.Expired(s.now(), s.expired[:0])
	for _, id := range s.expired {
		s.stats.expired.Add(1)
		s.log.Info("session expired", "session", sessionID(id))
		s.proposeInternal(&tree.Txn{Kind: tree.KindCloseSession, Session: id})
	}
}

// expireNow ends a session for a test, see intercept.Hook. Any goroutine may call it.
func (s *loop) expireNow(ctx context.Context, session int64) (existed bool) {
	if s.locals.has(session) {
		s.locals.remove(session)
		s.endSession(session, errSessionClosed)
		return true
	}
	known := make(chan bool, 1)
	s.inbox.push(event{kind: eventCall, call: func(s *loop) {
		global := s.isGlobal(session)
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

// onRole handles a change of this server's role.
func (s *loop) onRole(r *zab.Role) {
	was := s.role
	s.role = *r
	s.log.Info("role", "state", r.State.String(), "leader", r.Leader, "epoch", r.Epoch, "established", r.Established)
	if r.State == zab.Failed && !s.mayStartOver(r.Err) && !s.mayRepair(r.Err) {
		s.fail(s.explainDamage(r.Err))
		return
	}
	s.stats.onRole(&was, r, time.Since(s.started), &s.lookingSince)
	if was.Established && !r.Established {
		s.strandedAt = time.Since(s.started)
	}
	s.lead = nil
	s.fence = fence{}
	s.reading = nil // the log may lose what was read
	if r.State != zab.Leading {
		s.dropWanted()
	}
	if r.Established && r.State == zab.Leading {
		s.becomeLeader()
	}
	if r.Established && r.State == zab.Following {
		s.openFence()
	}
	s.publishStatus()
	s.checkReadOnly(time.Since(s.started))
}

// features returns the flags that this server, as leader, sets in every entry (R5), so that an entry's effect does not
// depend on any server's configuration.
func (c *Config) features() tree.Features {
	var f tree.Features
	if c.ExtendedTypes {
		f |= tree.FeatureExtendedTypes
	}
	if c.SkipACL {
		f |= tree.FeatureSkipACL
	}
	if c.EnforceQuota {
		f |= tree.FeatureEnforceQuota
	}
	return f
}

// leaderFeatures are the flags that only the leader sets. It clears them in incoming requests.
const leaderFeatures = tree.FeatureExtendedTypes | tree.FeatureSkipACL | tree.FeatureEnforceQuota

// leaderTime returns the next entry's timestamp, in ms since 1970: the time that most servers share. It is never less
// than that of an earlier entry of the epoch, unless the clock was set back: then it follows, so that TTLs go on.
func (s *loop) leaderTime() int64 {
	const setBack = 1000
	if now := s.clock.readDate(s.dates); now > s.lead.lastTime || now < s.lead.lastTime-setBack {
		s.lead.lastTime = now
	}
	return s.lead.lastTime
}

// warnOfQuota logs which quota is exceeded, at most once a minute.
func (s *loop) warnOfQuota() {
	if s.res.OverQuota == "" || s.lead == nil {
		return
	}
	now := time.Since(s.started)
	if s.quotaWarned != 0 && now-s.quotaWarned < time.Minute {
		return
	}
	s.quotaWarned = now
	s.log.Warn("quota exceeded", "path", s.res.OverQuota)
}
