package zab

import "fmt"

// A Peer does no I/O. Its caller takes the pending work from Ready, and reports each finished write to Persisted. At
// most one write is outstanding, and the messages that depend on it leave only once it is durable. Positions, such as
// durablePos, count the entries of the history. The window is the part of the history in memory.

// issueWrite queues a write for Ready; no other may be outstanding. The messages in after leave once it is durable.
func (p *Peer) issueWrite(w Write, after ...Message) {
	p.lastWrite++
	w.ID = p.lastWrite
	p.write = w
	p.writeOutstanding = true
	p.writeHandedOut = false
	p.Writing() // starts the timer that detects a stalled disk
	clear(p.afterSync)
	p.afterSync = p.afterSync[:0]
	for _, m := range after {
		m.From = p.cfg.ID
		p.afterSync = append(p.afterSync, m)
	}
}

// Persisted reports that write id is durable, or has failed. After a failure the peer is Failed for good, and the
// caller must create a new Peer from the disk. Persisted ignores writes that are not outstanding.
func (p *Peer) Persisted(id WriteID, err error) {
	if !p.writeOutstanding || id != p.write.ID || p.state == Failed {
		return
	}
	w := p.write
	p.write = Write{}
	p.writeOutstanding = false
	p.disk.lastWriteTicks = p.now - p.disk.since
	if err != nil {
		p.fail(fmt.Errorf("zab: write of %v failed: %w", w.Kind, err))
		return
	}

	switch w.Kind {
	case WriteEntries:
		p.durablePos = p.issuedPos
	case WriteAcceptedEpoch, WriteCurrentEpoch:
		p.epochs = w.Epochs
	}
	if p.afterWrite != afterWriteNothing { // a change of role has waited for this write
		p.runAfterWrite()
		return
	}

	switch p.state {
	case Following:
		p.followerPersisted(w.Kind)
	case Leading:
		p.leaderPersisted(w.Kind)
	}
}

// issueNextWrite issues the next write if none is outstanding and one is due.
func (p *Peer) issueNextWrite() {
	if p.writeOutstanding || p.afterWrite != afterWriteNothing {
		return
	}
	switch p.state {
	case Following:
		p.issueFollowerWrite()
	case Leading:
		if p.issuedPos < p.window.end() {
			p.issueEntries(p.window.end())
		}
	}
}

// issueEntries writes entries up to position limit, as many as one write takes.
func (p *Peer) issueEntries(limit uint64, after ...Message) {
	to := p.window.batchEnd(p.issuedPos, limit, p.cfg.BatchEntriesMax, p.cfg.BatchBytesMax)
	es := p.window.slice(p.issuedPos, to)
	p.issuedPos = to
	p.issueWrite(Write{Kind: WriteEntries, Entries: es}, after...)
}

// Ready returns the work for the caller, or false if there is none. The type's comment gives the order of the work and
// the lifetime of the slices.
func (p *Peer) Ready() (Ready, bool) {
	if p.state == Leading {
		p.flush() // sends the proposals and commits since the last Ready
	}
	p.issueNextWrite()
	p.checkInvariants()

	rd := Ready{
		Messages:        p.msgs.take(),
		Barriers:        p.barriers.take(),
		SnapshotsWanted: p.snapshotsWanted.take(),
		HistoryWanted:   p.historyWanted.take(),
	}
	if p.writeOutstanding && !p.writeHandedOut && p.state != Failed {
		p.writeHandedOut = true
		rd.Persist = &p.write
		rd.AfterSync = p.afterSync
	}
	if p.established {
		rd.Committed = p.deliver()
	}
	role := Role{State: p.state, Leader: p.leader, Epoch: p.roleEpoch(), Established: p.established, Err: p.err}
	if role != p.reportedRole {
		p.reportedRole = role
		p.readyRole = role // a copy for rd to point to, like readyMemberships
		rd.Role = &p.readyRole
	}
	if p.membershipsChanged {
		p.membershipsChanged = false
		p.readyMemberships = p.Memberships()
		p.reportedMemberships = p.readyMemberships
		rd.Memberships = &p.readyMemberships
	}

	hasIO := rd.Messages != nil || rd.Persist != nil
	hasResults := rd.Committed != nil || rd.Barriers != nil
	hasReads := rd.SnapshotsWanted != nil || rd.HistoryWanted != nil
	hasChanges := rd.Role != nil || rd.Memberships != nil
	return rd, hasIO || hasResults || hasReads || hasChanges
}

// deliver returns the entries that are committed and durable but not yet delivered, and trims the window.
func (p *Peer) deliver() []Entry {
	to := min(p.committedPos, p.durablePos)
	if to <= p.deliveredPos {
		return nil
	}
	es := p.window.slice(p.deliveredPos, to)
	p.deliveredPos = to
	p.trim()
	// configs has the history's memberships, oldest first. Of those before the window only the latest matters, so once
	// there are two, updateQuorums drops the older.
	if len(p.configs) > 1 && p.configs[1].pos <= p.window.start {
		p.updateQuorums()
	}
	return es
}

// trim drops the oldest delivered entries from the window. It keeps WindowEntriesIdle of them, or up to
// WindowEntriesMax while a learner needs them. WindowBytesMax overrides both.
func (p *Peer) trim() {
	if n := int(p.deliveredPos - p.window.start); n > p.cfg.WindowEntriesIdle {
		from := min(p.deliveredPos-uint64(p.cfg.WindowEntriesIdle), p.oldestNeeded())
		if n > p.cfg.WindowEntriesMax {
			from = max(from, p.deliveredPos-uint64(p.cfg.WindowEntriesMax))
		}
		p.window.trim(from)
	}
	for p.window.bytes > p.cfg.WindowBytesMax && p.window.start < p.deliveredPos {
		p.window.trim(p.window.start + 1)
	}
}

// oldestNeeded returns the lowest position from which a learner still has to be sent entries. A learner that waits for
// the caller's log or snapshot needs the whole window.
func (p *Peer) oldestNeeded() uint64 {
	from := p.window.end()
	if p.state != Leading {
		return from
	}
	for i := range p.leading.learners {
		switch l := &p.leading.learners[i]; l.phase {
		case learnerAwaitsLog, learnerAwaitsSnapshot:
			return p.window.start
		case learnerSyncing, learnerSynced:
			from = min(from, l.sentPos)
		}
	}
	return from
}
