package replicahost

import (
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
)

// A leader that may have been replaced, because its broker has lost ZooKeeper or its disk hangs, is suspended: it keeps
// its role, but refuses clients (see package replicastate). The group and transaction coordinators that live on such a
// partition must stop too, and start afresh when the suspension ends.

// The values of announceRole's logLocked.
const withLogLock, withoutLogLock = true, false

// announceRole tells the coordinators the role that the log is in; a suspended leader counts as waiting. Only a caller
// that has locked the log announces a leader, so that no append of an earlier coordinator is under way.
func (p *Replica) announceRole(logLocked bool) {
	p.announcing.Lock()
	defer p.announcing.Unlock()
	p.mu.Lock()
	role, closed := p.mu.appliedRole, p.mu.closed
	leads := p.leads.Load()
	p.mu.Unlock()

	if role.Kind == replicastate.Leader && !leads {
		role = replicastate.Role{Kind: replicastate.Waiting, Leader: zklayout.NoLeader, Epoch: role.Epoch}
	}
	if !closed && (logLocked || role.Kind != replicastate.Leader) {
		p.shared.hooks.RoleChanged(p, role)
	}
	if role.Kind == replicastate.Leader {
		p.shared.upkeep.BeganLeading(&p.upkeep)
	}
}

// announceSuspension tells the coordinators that a suspension has begun or ended. It announces a beginning without
// locking the log, since a hung disk may hold that lock. It announces an end from a goroutine that can wait for it.
func (p *Replica) announceSuspension() {
	if !p.leads.Load() {
		p.announceRole(withoutLogLock)
		return
	}
	p.shared.wg.Go(func() {
		p.lockLog()
		defer p.unlockLog()
		p.announceRole(withLogLock)
	})
}

// skipsHungDisk reports whether the replica's disk hangs while the broker has other directories. A goroutine that also
// serves those must then skip the replica.
func (p *Replica) skipsHungDisk() bool { return p.dir.Load().Hung() && p.shared.dirs.Several() }

// rejectsRequests reports whether requests must be rejected without trying the replica: it is suspended, or it does not
// lead and its disk hangs.
func (p *Replica) rejectsRequests() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.Suspended() || (!p.leads.Load() && p.dir.Load().Hung())
}
