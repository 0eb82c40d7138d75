package zab

import "github.com/vivarium-go/vivarium/internal/base/invariant"

// Synchronization makes a learner's log equal to the leader's before the learner's ACKs count. The leader finds the end
// of their common prefix, and takes the missing entries from the first source that has them:
//  1. the window in memory, after DIFF or TRUNC;
//  2. the log on disk, which the caller reads (HistoryRead), also after DIFF or TRUNC;
//  3. a snapshot (SnapshotTaken), sent as SNAP.
//
// In each case the rest of the window follows, and then NEWLEADER.
//
// The window is the newest part of the history, which follows the zxid window.base. Positions count entries. A learner
// describes its log in ACKEPOCH by where it starts (logBase) and by the last zxid of each epoch (epochTails). The index
// i names a learner in both p.others and p.leading.learners.

// tailsMax bounds the epochs that ACKEPOCH lists; a log with more of them may need SNAP where DIFF would do.
const tailsMax = 128

// deferredMessagesMax bounds the messages kept while a write of acceptedEpoch is outstanding. Dropping the excess is
// harmless.
const deferredMessagesMax = 1024

// synchronize begins to send this server's history to learner i, which is in learnerEpochAcked.
func (p *Peer) synchronize(i int) {
	l := &p.leading.learners[i]
	common, inWindow := p.window.commonPrefixEnd(l.logBase, l.epochTails)
	switch {
	case inWindow:
		p.sendDiff(i, common)
		p.sendHistory(i, p.window.pos(common))
	case p.cfg.LogHistory: // the caller can read older entries from its log
		l.phase = learnerAwaitsLog
		p.historyWanted.add(HistoryWanted{
			To: p.others[i].id, Session: l.session, Base: l.logBase, Tails: l.epochTails, UpTo: p.window.base,
		})
	default:
		p.wantSnapshot(i)
	}
}

func (p *Peer) wantSnapshot(i int) {
	l := &p.leading.learners[i]
	l.phase = learnerAwaitsSnapshot
	l.truncateAfter = p.window.base // the learner removes later entries before it installs the snapshot
	p.snapshotsWanted.add(SnapshotWanted{To: p.others[i].id, Session: l.session})
}

// sendDiff tells a learner to keep its log up to z: by DIFF if the log ends there, else by TRUNC.
func (p *Peer) sendDiff(i int, z Zxid) {
	l := &p.leading.learners[i]
	m := Message{Type: MsgDiff, To: p.others[i].id, Session: l.session, Epoch: p.leading.epoch, Zxid: z}
	last := l.logBase
	if n := len(l.epochTails); n > 0 {
		last = l.epochTails[n-1]
	}
	if z != last {
		m.Type = MsgTrunc
	}
	p.send(m)
}

// HistoryRead answers Ready.HistoryWanted with the entries after from, at least up to the wanted zxid; the peer keeps
// the slice. If there are none, or they no longer reach the window, the learner gets SNAP. Entries below the window are
// committed, so it does not matter when they were read.
func (p *Peer) HistoryRead(to ServerID, session uint64, from Zxid, entries []Entry) {
	i := p.contactIndex(to)
	if p.state != Leading || i < 0 {
		return
	}
	l := &p.leading.learners[i]
	if l.phase != learnerAwaitsLog || l.session != session {
		return
	}

	// The entries must lead up to the window without a gap. The window supplies the later ones.
	base := p.window.base
	last := from
	n := 0
	for n < len(entries) && entries[n].Zxid <= base && follows(last, entries[n].Zxid) {
		last = entries[n].Zxid
		n++
	}
	if last != base {
		p.wantSnapshot(i)
		return
	}

	l.heardAt = p.now
	p.sendDiff(i, from)
	w := window{base: from, entries: entries[:n:n]}
	for pos := uint64(0); pos < w.end(); {
		next := w.batchEnd(pos, w.end(), p.cfg.BatchEntriesMax, p.cfg.BatchBytesMax)
		p.send(Message{
			Type: MsgProposal, To: to, Session: session, Epoch: p.leading.epoch, Prev: w.zxid(pos), Entries: w.slice(pos, next),
		})
		pos = next
	}
	p.sendHistory(i, p.window.start)
}

// SnapshotTaken answers Ready.SnapshotsWanted with a snapshot of at most what was delivered as committed so far. A nil
// snapshot means that none is available, and ends the learner's session. A call for a session that has ended is
// ignored. The caller may release the snapshot once it has sent the MsgSnap that carries it, or at once if the next
// Ready has no such message.
func (p *Peer) SnapshotTaken(to ServerID, session uint64, snap Snapshot) {
	i := p.contactIndex(to)
	if p.state != Leading || i < 0 {
		return
	}
	l := &p.leading.learners[i]
	if l.phase != learnerAwaitsSnapshot || l.session != session {
		return
	}

	if snap == nil {
		l.phase = learnerGone
		p.send(Message{Type: MsgReset, To: to, Session: session})
		return
	}
	z := snap.Zxid()
	invariant.Check(z <= p.window.zxid(p.deliveredPos), "snapshot of %v, but only %v was handed out", z, p.window.zxid(p.deliveredPos))
	if z < p.window.base { // the window has moved on
		p.snapshotsWanted.add(SnapshotWanted{To: to, Session: session})
		return
	}

	l.heardAt = p.now
	p.send(Message{
		Type: MsgSnap, To: to, Session: session, Epoch: p.leading.epoch, Zxid: z, Prev: min(l.truncateAfter, z), Snapshot: snap,
	})
	p.sendHistory(i, p.window.pos(z))
}

// sendHistory sends all entries after position from and NEWLEADER; later proposals follow through flush.
func (p *Peer) sendHistory(i int, from uint64) {
	l := &p.leading.learners[i]
	end := p.window.end()
	l.sentPos = from
	p.sendProposals(i, end)
	l.phase = learnerSyncing
	l.newLeaderPos = end
	l.epochTails = nil
	p.send(Message{
		Type: MsgNewLeader, To: p.others[i].id, Session: l.session, Epoch: p.leading.epoch, Zxid: p.window.zxid(end),
	})
}

// sendProposals sends the entries after l.sentPos up to position to.
func (p *Peer) sendProposals(i int, to uint64) {
	l := &p.leading.learners[i]
	var commit Zxid
	for l.sentPos < to {
		if p.established {
			commit = p.window.zxid(p.committedPos)
			l.knownCommitPos = p.committedPos
		}
		next := p.window.batchEnd(l.sentPos, to, p.cfg.BatchEntriesMax, p.cfg.BatchBytesMax)
		es := p.window.slice(l.sentPos, next)
		for i := range es {
			l.bytesSent += len(es[i].Data)
		}
		var flags Flags
		if next <= p.durablePos {
			flags = FlagDurable
		}
		p.send(Message{
			Type: MsgProposal, To: p.others[i].id, Session: l.session, Epoch: p.leading.epoch,
			Prev: p.window.zxid(l.sentPos), Commit: commit, Entries: es, Flags: flags,
		})
		l.sentPos = next
	}
}
