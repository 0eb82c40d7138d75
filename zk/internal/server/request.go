package server

import (
	"cmp"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// fence is what a server learns from its leader before it submits anything.
//
// Requests that were sent to an earlier leader, or on an earlier connection,
// may be on their way still. The server picks a nonce; from its arrival on the
// leader drops what bears another, and answers with its last proposed zxid.
// What is not among the entries up to there was never proposed and never will be.
type fence struct {
	nonce  uint64
	index  uint64 // of the last work sent under nonce
	zxid   zab.Zxid
	fenced bool // zxid is known
	passed bool // and applied: the way to the leader is open
}

// onRequest takes a new submission, unless its connection has ended: its client
// may have gone on elsewhere in its session, and a write must not overtake that.
func (s *loop) onRequest(r *submission) {
	if r.conn != nil && r.conn.ended() {
		return
	}
	s.seq++
	r.seq = s.seq
	s.requests[r.seq] = r
	if s.lead != nil || s.fence.passed {
		s.submit(r)
	}
}

// submit sends a request to the leader, which may be this server.
func (s *loop) submit(r *submission) {
	w := peerWork{Kind: r.kind, Seq: r.seq, Session: r.session, Data: r.txn}
	if s.lead != nil {
		s.admit(zab.ServerID(s.cfg.ID), &w)
		return
	}
	s.sendToLeader(&w)
}

// resubmit sends every request whose outcome is unknown, in their order, but
// for those whose client is gone.
func (s *loop) resubmit() {
	s.forgetClosed()
	for _, r := range slices.SortedFunc(maps.Values(s.requests), func(a, b *submission) int { return cmp.Compare(a.seq, b.seq) }) {
		s.submit(r)
	}
}

// forgetClosed drops requests whose connection has ended: nobody waits for what
// becomes of them, and without a leader they would pile up.
func (s *loop) forgetClosed() {
	maps.DeleteFunc(s.requests, func(_ uint64, r *submission) bool { return r.conn != nil && r.conn.ended() })
}

// openFence asks the leader just joined to forget this server's past.
func (s *loop) openFence() {
	s.fence = fence{nonce: s.rand.Uint64() | 1}
	s.sendToLeader(&peerWork{Kind: workFence})
}

func (s *loop) sendToLeader(w *peerWork) {
	l := s.link(s.role.Leader)
	if l == nil {
		return
	}
	w.Nonce, w.Index = s.fence.nonce, s.fence.index
	s.fence.index++
	l.sendWork(w)
}

// passFence opens the way once all that the fence knows of is applied.
func (s *loop) passFence() {
	if !s.fence.fenced || s.fence.passed || s.applied < s.fence.zxid {
		return
	}
	s.fence.passed = true
	s.resubmit()
	s.checkServing()
}

// onWork takes work of a peer: a leader's answers, or what a leader is asked.
func (s *loop) onWork(from zab.ServerID, w *peerWork) {
	switch w.Kind {
	case workFence, workWrite, workSync, workTouch, workReconfig:
		if s.lead != nil {
			s.lead.onWork(s, from, w)
		}
	case workPoll, workDigest, workNoDigest:
		s.onPollWork(from, w)
	case workMembers:
		s.hearMembers(from, w)
	default:
		if from == s.role.Leader && w.Nonce == s.fence.nonce && s.fence.nonce != 0 {
			s.onAnswer(w)
		}
	}
}

// onAnswer takes the leader's answer to work of this server.
func (s *loop) onAnswer(w *peerWork) {
	if w.Kind == workFenced {
		s.fence.fenced, s.fence.zxid = true, w.Zxid
		s.passFence()
		return
	}
	r := s.requests[w.Seq]
	if r == nil {
		return
	}
	switch w.Kind {
	case workRejected:
		s.finish(r, outcome{code: w.Code})
	case workSynced:
		s.syncs = append(s.syncs, pendingSync{submission: r, zxid: w.Zxid})
		s.answerSyncs()
	}
}

// finish ends a request that has no entry, once.
func (s *loop) finish(r *submission, o outcome) {
	if s.requests[r.seq] != r {
		return
	}
	delete(s.requests, r.seq)
	if r.done != nil {
		r.done(o)
		return
	}
	r.conn.reject(r.op, s.applied, o.code)
}

// pendingSync is a sync that is answered once zxid is applied here.
type pendingSync struct {
	submission *submission
	zxid       zab.Zxid
}

func (s *loop) answerSyncs() {
	s.syncs = slices.DeleteFunc(s.syncs, func(p pendingSync) bool {
		if p.zxid > s.applied {
			return false
		}
		s.finish(p.submission, outcome{zxid: s.applied})
		return true
	})
}
