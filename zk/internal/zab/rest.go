package zab

// MayRest reports whether the next n ticks would bring nothing but pings: the peer is established, has no work
// under way, and has heard from its leader, or from a quorum and all its learners, within the last n ticks and one
// ping. No limit runs out in those ticks. The answer holds until the peer's next event.
func (p *Peer) MayRest(n int) bool {
	silence := uint64(n + p.cfg.PingTicks)
	if !p.established || p.busy || p.pending != 0 || p.delivered != p.win.end() || silence+uint64(n) > uint64(p.cfg.SyncLimitTicks) {
		return false
	}
	if p.state == Following {
		return p.now-p.fl.heard <= silence
	}
	for i := range p.ld.learners {
		l := &p.ld.learners[i]
		if l.phase != learnerGone && (l.phase != learnerSynced || p.now-l.heard > silence) {
			return false
		}
	}
	return !p.ld.draining && len(p.ld.asked) == 0 && p.quorate(func(at int) bool {
		return at == self || p.ld.learners[at].phase == learnerSynced && !p.others[at].unreachable
	})
}

// Rested tells the peer of n ticks that the shell has slept through, as MayRest allowed. They count towards every
// limit. Call it before the event that ends the sleep. A ping that became due leaves with the next Tick.
func (p *Peer) Rested(n int) {
	if n > 0 {
		p.now += uint64(n)
		p.restedTo = p.now
	}
}

// deserted reports whether a leader has been without connections to a quorum for two pings. After a rest it counts
// from the last ping that it would have sent, so that followers have as long as ever to connect again.
func (p *Peer) deserted() bool {
	ping := uint64(p.cfg.PingTicks)
	return p.now-p.quorumContact(true) > 2*ping && p.now-p.restedTo > ping
}
