package server

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Connections read the tree while the loop changes it. A client must receive a watch event before any reply that shows
// the change.
//
// The loop therefore applies committed entries in batches that readers do not see yet (apply). It makes a batch visible
// and queues the batch's events while it excludes readers, and then queues the replies to writers (publish). Last, it
// sends the output (flush).
//
// s.lead is nil unless this server leads. A submission is a request that this server has sent to the leader, and stays
// in s.requests until its outcome is known.

// batch is what has been applied and not yet published.
type batch struct {
	events      []tree.Event
	frames      []byte // replies to this server's clients, one after the other
	completions []completion
	notified    []*conn  // the connections that got events, possibly more than once
	closed      []int64  // sessions that ended
	moved       []int64  // sessions that went to another server
	zxid        zab.Zxid // of the last entry; 0 if the batch has only replies
}

// completion is the result of one applied request. For a client's write, the reply is batch.frames[from:to]. For any
// other submission, done is set, and gets the outcome.
type completion struct {
	conn     *conn
	op       *operation
	from, to int

	done    func(outcome)
	outcome outcome
}

// batchFramesKeepMax bounds the buffer that a batch keeps for the next one.
const batchFramesKeepMax = 1 << 20

func (b *batch) reset() {
	clear(b.events)
	clear(b.completions)
	clear(b.notified)
	if cap(b.frames) > batchFramesKeepMax {
		b.frames = nil
	}
	b.events = b.events[:0]
	b.frames = b.frames[:0]
	b.completions = b.completions[:0]
	b.closed = b.closed[:0]
	b.zxid = 0
	b.moved = b.moved[:0]
	b.notified = b.notified[:0]
}

// apply applies committed entries and publishes them in batches. If a client of this server has queued a read
// behind its write, the batch ends after that write, so that the read sees no later one.
func (s *loop) apply(entries []zab.Entry) {
	if len(entries) == 0 {
		return
	}
	s.observeCommitted(entries)
	if s.rewrite != nil { // damaged files are being replaced, and the new log needs these entries too
		s.rewrite.memory.Entries = append(s.rewrite.memory.Entries, entries...)
	}
	for i := range entries {
		readWaits, err := s.applyOne(&entries[i])
		if err != nil {
			s.fail(err)
			return
		}
		if readWaits {
			s.publish()
		}
	}

	s.stats.Commits.Add(int64(len(entries)))
	if s.lead == nil {
		s.stats.LearnerCommits.Add(int64(len(entries)))
	}
	s.publish()
	s.observeAge(&s.stats.EntryAge.Applied, entries)
	s.afterApplying()
	s.cachedTime.invalidate()
}

// applyOne applies an entry to the tree, and adds its effects to the batch. It reports whether a queued read waits for
// that entry.
func (s *loop) applyOne(e *zab.Entry) (readWaits bool, err error) {
	envelope, err := decodeEntry(e.Data, &s.appliedTxn)
	if err != nil {
		return false, fmt.Errorf("zk: entry %v cannot be applied: %w", e.Zxid, err)
	}

	s.digests.Compare(&envelope)
	// The reply to a reconfiguration waits for the next entry, this one: only now may removed servers be stopped.
	if len(s.reconfigReplies) > 0 {
		s.releaseReconfigReplies()
		s.publish() // reads that are queued behind those reconfigurations must not see this entry
	}
	var own *submission // the request behind this entry, if this server submitted it
	if envelope.Origin == zab.ServerID(s.cfg.ID) {
		own = s.requests[envelope.Seq]
	}
	if own != nil {
		// Entries keep the order of a connection's writes. So an earlier write that is still pending has no entry: the
		// leader refused it for lack of space, and that reply must go first.
		s.refuseForSpace(s.requests[own.previousSeq]) // usually nil, and then nothing happens
	}

	t := s.tree.Load()
	t.Apply(int64(e.Zxid), &s.appliedTxn, &s.appliedResult)
	s.digests.Record(e.Zxid, t.Digest())
	if s.appliedTxn.Kind == tree.KindSetProperty {
		s.noteProperty(e.Zxid, s.appliedTxn.Name, s.appliedTxn.Value)
	}

	s.disk.spaceLedger.Applied(len(e.Data))
	s.snapshots.countEntry(len(e.Data))
	s.applied = e.Zxid
	s.batch.zxid = e.Zxid
	s.batch.events = append(s.batch.events, s.appliedResult.Events...)

	s.followSessions(&envelope)
	s.warnOfQuota()
	if s.appliedResult.RefusedBy != "" && s.lead != nil {
		s.stats.CountQuotaRefusal(s.appliedResult.RefusedBy)
	}
	if own == nil {
		return false, nil
	}
	return s.completeRequest(own, e.Zxid), nil
}

func decodeEntry(data []byte, txn *tree.Txn) (logentry.Envelope, error) {
	envelope, encoded, err := logentry.CutEnvelope(data)
	if err != nil {
		return envelope, err
	}
	return envelope, tree.DecodeTxn(encoded, txn)
}

// followSessions updates the leader's session table, and notes which clients to disconnect.
func (s *loop) followSessions(envelope *logentry.Envelope) {
	if s.appliedResult.Err != jute.CodeOK {
		if s.lead != nil && s.appliedTxn.Kind == tree.KindAttachSession {
			delete(s.lead.sessionOwners, s.appliedTxn.Session) // admitSession has noted an owner for a session that is gone
		}
		return
	}
	switch s.appliedTxn.Kind {
	case tree.KindCreateSession:
		if s.lead != nil {
			s.lead.addSession(s.appliedTxn.Session, s.appliedTxn.Timeout, envelope.Origin, s.sessionMillis())
		}
	case tree.KindAttachSession:
		if envelope.Origin != zab.ServerID(s.cfg.ID) {
			s.batch.moved = append(s.batch.moved, s.appliedTxn.Session)
		}
		if s.lead != nil {
			s.lead.moveSession(s.applied, s.appliedTxn.Session, s.appliedTxn.Timeout, envelope.Origin, s.sessionMillis())
		}
	case tree.KindCloseSession:
		if s.lead != nil {
			s.lead.removeSession(s.appliedTxn.Session)
		}
		s.batch.closed = append(s.batch.closed, s.appliedTxn.Session)
	}
}

// completeRequest adds the result of the entry z, which this server submitted as r, to the batch. It reports whether a
// read of the same client waits for that write.
func (s *loop) completeRequest(r *submission, z zab.Zxid) (readWaits bool) {
	delete(s.requests, r.seq)
	if r.done != nil {
		s.batch.completions = append(s.batch.completions, completion{done: r.done, outcome: outcome{code: s.appliedResult.Err, zxid: z}})
		return false
	}
	if r.op.op == jute.OpReconfig && s.appliedResult.Err == jute.CodeOK {
		s.deferReconfigReply(r, z)
		return false
	}
	from := len(s.batch.frames)
	s.batch.frames = appendWriteReply(s.batch.frames, r.op, z, &s.appliedResult)
	s.batch.completions = append(s.batch.completions, completion{conn: r.conn, op: r.op, from: from, to: len(s.batch.frames)})
	return r.conn.readWaitsBehind(r.op)
}

// publish makes the batch visible to readers, notifies watchers, then replies to writers. So a watch event is queued on
// its connection before any reply that shows the change.
func (s *loop) publish() {
	b := &s.batch
	if b.zxid == 0 && len(b.completions) == 0 {
		return
	}
	if b.zxid != 0 {
		s.front.publishMu.Lock()
		s.tree.Load().Publish(int64(b.zxid))
		for i := range b.events {
			s.notify(&b.events[i])
		}
		s.front.publishMu.Unlock()
	}

	s.cachedTime.invalidate()
	now := s.cachedTime.read().Sub(s.started)
	for i := range b.completions {
		c := &b.completions[i]
		if c.done != nil {
			c.done(c.outcome)
			continue
		}
		c.conn.complete(c.op, b.frames[c.from:c.to], now)
	}
	s.front.flush(b)
	for _, session := range b.closed {
		s.front.endSession(session, errSessionClosed)
	}
	for _, session := range b.moved {
		s.front.endSession(session, errSessionMoved)
	}
	b.reset()
}

// connsPerSender is the number of connections whose events one goroutine sends. Waking each connection's writer would
// add a fifth to the cost of sending.
const connsPerSender = 64

// flush sends the batch's output to the clients.
func (f *frontend) flush(b *batch) {
	// The loop writes a small batch to the socket itself. A larger one goes to the connections' writer goroutines.
	smallBatch := len(b.completions)+len(b.notified) <= smallBatchMax
	for i := range b.completions {
		if c := b.completions[i].conn; c != nil {
			c.flush(smallBatch)
		}
	}
	manyWatchers := len(b.notified) >= connsPerSender
	var forSenders []*conn
	for _, c := range b.notified {
		if manyWatchers && !c.writesWithoutSyscall() {
			forSenders = append(forSenders, c)
		} else {
			c.flush(smallBatch)
		}
	}
	for chunk := range slices.Chunk(forSenders, connsPerSender) {
		f.goroutines.Go(func() {
			for _, c := range chunk {
				c.flush(writeInline)
			}
		})
	}
}

// notify queues an event at every connection that watches for it and may read the znode. The caller holds publishMu.
func (s *loop) notify(e *tree.Event) {
	s.watchers = s.front.watches.Trigger(s.watchers[:0], e.Type, e.Path)
	s.stats.CountEvent(e.Type, e.Path, len(s.watchers))
	if len(s.watchers) == 0 {
		return
	}
	s.watchEventFrame = jute.AppendNotification(s.watchEventFrame[:0], e.Zxid, e.Type, e.Path)
	readableByAll := s.cfg.SkipACL || s.tree.Load().Allowed(e.ACL, jute.PermRead, nil)
	for _, w := range s.watchers {
		c := w.Value
		if !readableByAll && !s.tree.Load().Allowed(e.ACL, jute.PermRead, c.identity()) {
			continue
		}
		c.notify(s.watchEventFrame)
		s.batch.notified = append(s.batch.notified, c)
	}
}

// afterApplying continues the work that waits for a zxid to be applied.
func (s *loop) afterApplying() {
	s.answerSyncs()
	s.answerRefused()
	s.passFence() // submissions to a new leader wait until its earlier proposals are applied
	s.checkServing()
	s.ensureMark()
	s.retryBacklog()
	s.snapshots.checkSpaceAfterWrites()
	s.digests.AnswerPolls()
}

// replaceTree makes t the server's tree. Clients get no watch events for the changes between the two trees, so it
// disconnects them before any can read the new one. Otherwise the new zxid would tell a client that it has received all
// events up to that zxid.
func (s *loop) replaceTree(t *tree.Tree) {
	s.front.publishMu.Lock()
	s.tree.Store(t)
	s.applied = zab.Zxid(t.Applied())
	s.digests.Reset()
	s.digests.Record(s.applied, t.Digest())
	s.identity = identity.OfTree(t)
	s.lineage = identity.LineageOf(t, nil)
	if t.Applied() == 0 {
		s.moveState = moveState{noStoredConfig: true} // for Config.Relocate: an empty tree has no addresses of servers
	}
	s.announceInfo()
	conns := s.front.sessionConnsLocked()
	for _, c := range conns {
		c.closeOutput()
	}
	s.front.publishMu.Unlock()
	for _, c := range conns {
		c.HangUp(errTreeReplaced)
	}

	for seq, r := range s.requests {
		delete(s.requests, seq)
		if r.done != nil {
			r.done(outcome{code: jute.CodeConnectionLoss})
		}
	}
	s.syncs = s.syncs[:0]
	clear(s.reconfigReplies)
	s.reconfigReplies = s.reconfigReplies[:0]
}

// observeAge records the age of entries in the summary to. It counts only entries of the current epoch, and only once
// the role is established: entries from catching up or from the log were not in flight all that time. As in Apache
// ZooKeeper, it ignores entries from the future, which a leader with a fast clock produces.
func (s *loop) observeAge(to *stats.Summary, entries []zab.Entry) {
	if len(entries) == 0 || !s.role.Established {
		return
	}
	now := s.cachedTime.readDate(s.wallClock)
	for i := 0; i < len(entries); {
		first := &entries[i]
		at, ok := logentry.Time(first)
		n := 1 // entries with the same timestamp are recorded together
		for ; i+n < len(entries); n++ {
			if next, _ := logentry.Time(&entries[i+n]); next != at {
				break
			}
		}
		if ok && at <= now && first.Zxid.Epoch() == s.role.Epoch {
			to.ObserveN((now-at)*1000, int64(n)) // in microseconds
		}
		i += n
	}
}

// observeCommitted notes that entries are committed, and will be applied now.
func (s *loop) observeCommitted(entries []zab.Entry) {
	if s.lead != nil {
		s.observeAge(&s.stats.EntryAge.Acked, entries)
	} else {
		s.observeAge(&s.stats.EntryAge.Committed, entries)
	}
}
