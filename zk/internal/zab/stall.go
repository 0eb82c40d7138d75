package zab

// A server whose disk hangs still answers pings, so no timeout would replace it. It therefore times its own writes, and
// stands aside: it gives up its role until the write ends. It does so only if the others can do without it.
//
//  1. When a write begins, the server samples the newest entry of its history.
//  2. If a quorum commits that entry while the write is still outstanding, the other disks are faster.
//  3. The server waits for StallTicks, plus up to twice the time that the quorum took, and then stands aside.
//
// A leader that is not yet established commits nothing. It stands aside if the other voters form a quorum.
//
// A role is established once the synchronization that follows an election is complete. A position counts the entries of
// the history: committedPos is how far a quorum has committed, and durablePos how far this server's disk has come.

// stallPatience caps the extra wait of step 3 at this many times StallTicks, plus twice the duration of the previous
// write. So a server whose disk used to be fast does not wait long, even if the quorum is slow.
const stallPatience = 3

// diskClock times the durable writes in ticks, so a process that was paused does not blame its disk. See "Disks that
// stall" in doc.go.
type diskClock struct {
	since          uint64 // tick at which the outstanding write was issued, or last made progress
	lastWriteTicks uint64 // ticks that the previous write took

	newest       arrival // the last entry of the history
	sample       arrival // what newest was when the outstanding write began; it times the other disks
	standAsideAt uint64  // tick at which to stand aside; 0 until the others have committed the sample
}

// arrival is a position in the history, and the tick at which this server had it in memory.
type arrival struct{ pos, tick uint64 }

// Writing tells the peer that a write begins, or that a long one (a snapshot) is making progress.
func (p *Peer) Writing() {
	p.disk.since = p.now
	p.disk.sample = arrival{}
	p.disk.standAsideAt = 0
}

// Stalled reports whether a write has made no progress for Config.StallTicks.
func (p *Peer) Stalled() bool {
	return p.writeOutstanding && p.cfg.StallTicks > 0 && p.now-p.disk.since >= uint64(p.cfg.StallTicks)
}

// Aside reports whether the peer is stalled and has no established role, while the others may have a leader. Its
// clients are better off elsewhere.
func (p *Peer) Aside() bool { return p.Stalled() && !p.established && !p.isQuorumAlone }

// tickDisk makes a server stand aside if its disk has stalled and the others can do without it.
func (p *Peer) tickDisk() {
	d := &p.disk
	limit := uint64(p.cfg.StallTicks)
	if end := p.window.end(); end != d.newest.pos {
		d.newest = arrival{end, p.now}
	}
	if !p.writeOutstanding || limit == 0 {
		return
	}

	if d.sample == (arrival{}) { // step 1: this is the first tick since Writing
		d.sample = d.newest
	}
	overtaken := p.committedPos >= d.sample.pos && p.committedPos > p.durablePos // step 2
	if d.standAsideAt == 0 && p.established && overtaken {                       // step 3
		quorumTicks := p.now - d.sample.tick
		extraTicksMax := stallPatience*limit + 2*d.lastWriteTicks
		d.standAsideAt = p.now + limit + min(2*quorumTicks, extraTicksMax)
	}

	switch {
	case p.established:
		if d.standAsideAt != 0 && p.now >= d.standAsideAt {
			p.standAside()
		}
	case p.state == Leading: // not yet established
		// Allowing for the previous write keeps servers whose disks are all slow from yielding to each other forever.
		if p.now-d.since >= limit+2*d.lastWriteTicks && p.replaceable() {
			p.standAside()
		}
	}
}

// replaceable reports whether the other reachable voters form a quorum.
func (p *Peer) replaceable() bool {
	return p.isQuorum(func(at int) bool {
		return at != self && p.others[at].report.voter && !p.others[at].unreachable
	})
}

// standAside leaves leading and serving to the others. Until its write ends the server has no vote. It tells the
// others, so that their election does not wait for it.
func (p *Peer) standAside() {
	p.becomeLooking() // starts an election, or leaves that in afterWrite if a write is outstanding
	if p.afterWrite == afterWriteNothing {
		return // no write is outstanding, so becomeLooking has already sent a regular vote
	}
	for i := range p.others {
		p.send(Message{
			// In a notification, Commit carries the version of the active configuration.
			Type: MsgNotification, To: p.others[i].id, Flags: FlagAside, Round: p.election.round, Epoch: p.epochs.Accepted, Commit: p.electorates[0].membership.Version,
		})
	}
}

// writeIsSlow reports whether the outstanding write has outlasted a whole tick, which a write to a healthy in-memory
// disk does not.
func (p *Peer) writeIsSlow() bool { return p.writeOutstanding && p.now-p.disk.since > 1 }
