package queuehost

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// After a change of leader, a group member asks the new leader for the record locks that it had: it "reclaims" them
// (sharepartition/reclaim.go). Whatever this broker cannot decide at once gets share.ReclaimLater, and the member asks
// again.

// reclaim decides the Reclaims of x, which is one request with its response.
func (x *exchange) reclaim() {
	claimant := share.Claimant(x.session.claimant.Load()) // identifies the member to all brokers
	readsLeft := pagesPerFetch
	x.Outcomes = make([]int32, len(x.Reclaims))
	for i, r := range x.Reclaims {
		x.Outcomes[i] = x.reclaimOne(i, r, claimant, &readsLeft)
	}
}

// reclaimOne returns the outcome so far of r, the request's ith reclaim. It first gathers two things: whether the log
// still has the member's record, and the group's state of that offset. It judges the lock only once it has both.
func (x *exchange) reclaimOne(i int, r share.Reclaim, claimant share.Claimant, readsLeft *int) int32 {
	p, code := x.partitionFor(r.Part)
	if code == kerr.TopicAuthorizationFailed {
		return share.ReclaimRefused
	}
	if code != kerr.None {
		return share.ReclaimLater
	}

	same, known := p.hasRecordOf(r)
	if !known {
		return share.ReclaimLater
	}
	if done := p.readForReclaim(r.Offset, readsLeft); !done {
		return share.ReclaimLater
	}
	if !same {
		return share.ReclaimRefused
	}

	change, granted := p.reclaim(x.session.holder, claimant, r)
	if !granted {
		return share.ReclaimRefused
	}
	x.unsaved = append(x.unsaved, pendingChange{p: p, change: change, result: i, saves: savesReclaim})
	return share.ReclaimLater // exchange.Settled changes this outcome once the granted lock is saved
}

// hasRecordOf reports whether the log still has the record that a member got. After an unclean election its offset may
// hold another record, which the member's verdict would finish. known is false if the broker cannot tell yet, as when
// the member has seen a later leader epoch.
func (p *partition) hasRecordOf(r share.Reclaim) (same, known bool) {
	if r.LeaderEpoch >= p.epoch {
		return true, r.LeaderEpoch == p.epoch
	}
	code, _, end := p.log.EpochEnd(p.epoch, r.LeaderEpoch) // where the member's epoch ends in this log
	return r.Offset < end, code == kerr.None
}

// readForReclaim feeds the log to the core, the group's delivery state, and reports whether the core can now decide on
// an offset. The core can lock only a record that it has read, and the old leader may have read further than it saved.
//
// The log is read without the mutex. So each pass hands over the page of the previous pass, if the core still wants
// that page, and then asks the core what to read next.
func (p *partition) readForReclaim(offset int64, readsLeft *int) bool {
	var pg *page // nil in the first pass, and then includes nothing
	for {
		settings := p.lock()
		core := p.mu.core
		if core == nil { // not loaded yet
			p.unlock()
			return false
		}
		if from, needed := core.ReclaimReadOffset(offset); needed && pg.includes(from) {
			core.ReadForReclaim(p.nowLocked(), offset, &pg.Page)
		}
		from, needed := core.ReclaimReadOffset(offset)
		p.unlock()
		if !needed {
			return true
		}
		if *readsLeft == 0 {
			return false
		}

		*readsLeft--
		pg, _ = readPage(p.log, p.epoch, from, pageBytes, settings.Committed)
		if pg == nil {
			return false
		}
		if pg.belowLogStart {
			p.finishRemoved(pg.To) // those records are deleted, so the core skips them
		}
	}
}

// reclaim asks the core to give the lock to h, the member's session with this broker.
func (p *partition) reclaim(h sharepartition.Holder, claimant share.Claimant, r share.Reclaim) (change int64, granted bool) {
	p.lock()
	defer p.unlock()
	return p.mu.core.Reclaim(p.nowLocked(), h, claimant, r)
}

// detachLocks lets the locks that the member can reclaim outlast the session.
func (m *session) detachLocks() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.mu.joined {
		p.mu.Lock() // unlike p.lock and p.unlock, this refreshes no settings and triggers no save
		if p.mu.core != nil {
			p.mu.core.DetachLocks(m.holder)
		}
		p.mu.Unlock()
	}
}
