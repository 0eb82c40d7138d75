package zab

import "fmt"

// A Peer does no I/O. Its caller, the shell, takes the pending work from Ready, and reports each finished write to
// Persisted. At most one write is outstanding, and the messages that depend on it leave only once it is durable. The
// fields issued, durable, committed and delivered are positions in the window, the history in memory.

// issue hands out a write; no other may be outstanding. The messages in after leave once it is durable.
func (p *Peer) issue(w Write, after ...Message) {
	p.lastWrite++
	w.ID = p.lastWrite
	p.write = w
	p.busy = true
	p.handed = false
	p.Writing()
	clear(p.afterSync)
	p.afterSync = p.afterSync[:0]
	for _, m := range after {
		m.From = p.cfg.ID
		p.afterSync = append(p.afterSync, m)
	}
}

// Persisted reports that write id is durable, or has failed. After a failure the peer is Failed for good, and the shell
// must create a new Peer from the disk. Persisted ignores writes that are not outstanding.
func (p *Peer) Persisted(id WriteID, err error) {
	if !p.busy || id != p.write.ID || p.state == Failed {
		return
	}
	w := p.write
	p.write = Write{}
	p.busy = false
	p.disk.lastWriteTicks = p.now - p.disk.since
	if err != nil {
		p.fail(fmt.Errorf("zab: write of %v failed: %w", w.Kind, err))
		return
	}

	switch w.Kind {
	case WriteEntries:
		p.durable = p.issued
	case WriteAcceptedEpoch, WriteCurrentEpoch:
		p.epochs = w.Epochs
	}
	if p.drained != drainedNothing {
		p.runDrained()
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
	if p.busy || p.drained != drainedNothing {
		return
	}
	switch p.state {
	case Following:
		p.issueFollowerWrite()
	case Leading:
		if p.issued < p.win.end() {
			p.issueEntries(p.win.end())
		}
	}
}

// issueEntries writes entries up to position limit, as many as one write takes.
func (p *Peer) issueEntries(limit uint64, after ...Message) {
	to := p.win.batch(p.issued, limit, p.cfg.BatchEntriesMax, p.cfg.BatchBytesMax)
	es := p.win.slice(p.issued, to)
	p.issued = to
	p.issue(Write{Kind: WriteEntries, Entries: es}, after...)
}

// Ready returns the work for the shell, or false if there is none. The type's comment gives the order of the work and
// the lifetime of the slices.
func (p *Peer) Ready() (Ready, bool) {
	if p.state == Leading {
		p.flush()
	}
	p.issueNextWrite()
	p.check()

	var rd Ready
	if len(p.msgs) > 0 {
		rd.Messages = p.msgs
		clear(p.msgsSpare)
		p.msgs, p.msgsSpare = p.msgsSpare[:0], p.msgs
	}
	if p.busy && !p.handed && p.state != Failed {
		p.handed = true
		rd.Persist, rd.AfterSync = &p.write, p.afterSync
	}
	if p.established {
		rd.Committed = p.deliver()
	}
	if len(p.barriers) > 0 {
		rd.Barriers = p.barriers
		p.barriers, p.barriersSpare = p.barriersSpare[:0], p.barriers
	}
	if len(p.wanted) > 0 {
		rd.SnapshotsWanted = p.wanted
		p.wanted, p.wantedSpare = p.wantedSpare[:0], p.wanted
	}
	if len(p.history) > 0 {
		rd.HistoryWanted = p.history
		p.history, p.historySpare = p.historySpare[:0], p.history
	}
	if r := (Role{State: p.state, Leader: p.leader, Epoch: p.roleEpoch(), Established: p.established, Err: p.err}); r != p.reported {
		p.reported, p.role = r, r
		rd.Role = &p.role
	}
	if p.reconfigured {
		p.reconfigured, p.members = false, p.Memberships()
		p.reportedTo = p.members
		rd.Memberships = &p.members
	}

	hasIO := rd.Messages != nil || rd.Persist != nil
	hasResults := rd.Committed != nil || rd.Barriers != nil
	hasReads := rd.SnapshotsWanted != nil || rd.HistoryWanted != nil
	hasWork := hasIO || hasResults || hasReads
	ok := hasWork || rd.Role != nil || rd.Memberships != nil
	return rd, ok
}

// deliver returns the entries that are committed and durable but not yet delivered, and trims the window.
func (p *Peer) deliver() []Entry {
	to := min(p.committed, p.durable)
	if to <= p.delivered {
		return nil
	}
	es := p.win.slice(p.delivered, to)
	p.delivered = to
	p.trim()
	if len(p.configs) > 1 && p.configs[1].pos <= p.win.start {
		p.updateQuorums()
	}
	return es
}

// trim drops the oldest delivered entries until the window is within its bounds.
func (p *Peer) trim() {
	if n := int(p.delivered - p.win.start); n > p.cfg.WindowEntriesIdle {
		from := min(p.delivered-uint64(p.cfg.WindowEntriesIdle), p.oldestNeeded())
		if n > p.cfg.WindowEntriesMax {
			from = max(from, p.delivered-uint64(p.cfg.WindowEntriesMax))
		}
		p.win.trim(from)
	}
	for p.win.bytes > p.cfg.WindowBytesMax && p.win.start < p.delivered {
		p.win.trim(p.win.start + 1)
	}
}

// oldestNeeded returns the lowest position from which a learner still has to be sent entries. A learner that waits for
// the shell's log or snapshot needs the whole window.
func (p *Peer) oldestNeeded() uint64 {
	from := p.win.end()
	if p.state != Leading {
		return from
	}
	for i := range p.ld.learners {
		switch l := &p.ld.learners[i]; l.phase {
		case learnerLog, learnerSnap:
			return p.win.start
		case learnerSyncing, learnerSynced:
			from = min(from, l.sent)
		}
	}
	return from
}
