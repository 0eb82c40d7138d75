package zab

// Waking up for every tick costs an idle server processor time. So the caller may ask whether the next ticks matter
// (MaySkipTicks), sleep through them, and report them afterwards (SkippedTicks).

// MaySkipTicks reports whether the next n ticks would bring nothing but pings: the peer is established, has no work
// under way, and has heard from its leader, or from a quorum and all its learners, within the last n ticks and one
// ping. No limit runs out in those ticks. The result holds until the peer's next event.
func (p *Peer) MaySkipTicks(n int) bool {
	silenceMax := uint64(n + p.cfg.PingTicks)
	hasWork := p.writeOutstanding || p.pendingConfigPos != 0 || p.deliveredPos != p.window.end()
	mayTimeOut := silenceMax+uint64(n) > uint64(p.cfg.SyncLimitTicks)
	if !p.established || hasWork || mayTimeOut {
		return false
	}
	if p.state == Following {
		return p.now-p.following.heardAt <= silenceMax
	}
	for i := range p.leading.learners {
		l := &p.leading.learners[i]
		idle := l.phase == learnerSynced && p.now-l.heardAt <= silenceMax
		if l.phase != learnerGone && !idle {
			return false
		}
	}
	return !p.leading.steppingDown && p.hasSyncedQuorum()
}

// HasPeers reports whether the peer has ever known of another server. If not, it sends no pings and awaits none, so a
// true result of MaySkipTicks holds for any number of ticks.
func (p *Peer) HasPeers() bool { return len(p.others) > 0 }

// SkippedTicks tells the peer of n ticks that the caller has slept through, as MaySkipTicks allowed. They count towards
// every limit. Call it before the event that ends the sleep. A ping that became due leaves with the next Tick.
func (p *Peer) SkippedTicks(n int) {
	if n > 0 {
		p.now += uint64(n)
		p.lastSkippedTick = p.now
	}
}
