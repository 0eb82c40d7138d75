package queuehost

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A member reclaims the locks that it had from an earlier leader (share/reclaim.go). Whatever this broker cannot decide
// at once gets share.ReclaimLater, and the member asks again.
//
// An exchange is one request of a member, with its response. The claimant identifies the member to all brokers, whereas
// the holder identifies its session with this one. A partition's core is its share.Partition, which is nil until the
// group's state is loaded.

// reclaim decides the request's Reclaims. A granted lock must be saved first, so it goes to x.unsaved, and its outcome
// stays ReclaimLater until exchange.Settled finds it saved.
func (x *exchange) reclaim() {
	claimant := share.Claimant(x.session.claimant.Load())
	readsLeft := pagesPerFetch
	x.Outcomes = make([]int32, len(x.Reclaims))
	for i, r := range x.Reclaims {
		x.Outcomes[i] = x.reclaimOne(i, r, claimant, &readsLeft)
	}
}

// reclaimOne returns the outcome so far of r, the request's ith reclaim.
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
	return share.ReclaimLater
}

// hasRecordOf reports whether the log still has the record that a member got. After an unclean election its offset may
// hold another record, which the member's verdict would finish. known is false if the broker cannot tell yet, as when
// the member has seen a later leader epoch.
func (p *partition) hasRecordOf(r share.Reclaim) (same, known bool) {
	if r.LeaderEpoch >= p.epoch {
		return true, r.LeaderEpoch == p.epoch
	}
	code, _, end := p.log.EpochEnd(p.epoch, r.LeaderEpoch)
	return r.Offset < end, code == kerr.None
}

// readForReclaim reads as much of the log as the core needs to decide on an offset, and reports whether that is done.
func (p *partition) readForReclaim(offset int64, readsLeft *int) bool {
	var pg *page
	for {
		settings := p.lock()
		core := p.mu.core
		if core == nil {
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
			p.finishRemoved(pg.To)
		}
	}
}

func (p *partition) reclaim(h share.Holder, claimant share.Claimant, r share.Reclaim) (change int64, granted bool) {
	p.lock()
	defer p.unlock()
	return p.mu.core.Reclaim(p.nowLocked(), h, claimant, r)
}

// detachLocks lets the locks that the member can reclaim outlast the session.
func (m *session) detachLocks() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.mu.joined {
		p.mu.Lock()
		if p.mu.core != nil {
			p.mu.core.DetachLocks(m.holder)
		}
		p.mu.Unlock()
	}
}
