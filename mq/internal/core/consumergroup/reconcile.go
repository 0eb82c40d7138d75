package consumergroup

import "slices"

// Members learn of a new target assignment at different times, yet a partition must never have two owners. Each member
// therefore moves to its target in steps, on its own heartbeats:
//  1. If it owns partitions outside its target, it is told to revoke them, and stays in its epoch.
//  2. Once it reports that it has revoked them, it enters the target's epoch and gets the partitions that are free.
//  3. It gets the remaining partitions as their owners revoke them.
//
// A member's state is revoking in step 1, awaiting during step 3, and then stable. targetTrimmed says that topics were
// removed from its target, without a new target epoch, because the member has unsubscribed from them.

// reconcile moves a member one step towards its target. owned lists the partitions that the member reports, and is nil
// if its heartbeat omits them.
func (g *Group) reconcile(m *member, owned []Partition) {
	reconciled := m.state == stable && m.epoch == g.targetEpoch && !m.targetTrimmed
	// g.topics is the cluster's metadata, which the group may not have been given yet.
	if reconciled || g.topics == nil {
		return
	}

	keep, drop := splitByTarget(m.assigned, m.target)
	unsubscribed := m.targetTrimmed
	m.targetTrimmed = false

	// A member finishes one revocation before it gets the next, unless it has unsubscribed from a topic meanwhile.
	if m.state == revoking && mayOwnAny(owned, m.toRevoke) {
		if unsubscribed && len(drop) > 0 {
			g.setAssignment(m, revoking, m.epoch, keep, mergePartitions(m.toRevoke, drop))
		}
		return
	}
	if mayOwnAny(owned, drop) {
		m.revokeDeadline = g.now + m.rebalanceTimeout
		g.scheduleTick(m.revokeDeadline)
		g.setAssignment(m, revoking, m.epoch, keep, drop)
		return
	}
	g.enterTargetEpoch(m, keep)
}

// enterTargetEpoch assigns a member with nothing to revoke the free partitions of its target. keep is the part of the
// target that the member owns already; both lists are sorted.
func (g *Group) enterTargetEpoch(m *member, keep []ownedPartition) {
	next := make([]ownedPartition, 0, len(m.target))
	state := stable
	for _, p := range m.target {
		if len(keep) > 0 && keep[0].Partition == p {
			next = append(next, keep[0])
			keep = keep[1:]
		} else if owner := g.owners[p]; owner == nil || owner == m {
			next = append(next, ownedPartition{p, g.targetEpoch})
		} else {
			state = awaiting
		}
	}
	g.setAssignment(m, state, g.targetEpoch, next, nil)
}

// setAssignment sets a member's current assignment, updates Group.owners, and marks the member's record for writing.
func (g *Group) setAssignment(m *member, state memberState, epoch int32, assigned, toRevoke []ownedPartition) {
	sameStep := m.state == state && m.epoch == epoch
	if sameStep && slices.Equal(m.assigned, assigned) && slices.Equal(m.toRevoke, toRevoke) {
		return
	}
	g.releasePartitions(m)
	m.previousEpoch = m.epoch
	m.state = state
	m.epoch = epoch
	m.assigned = assigned
	m.toRevoke = toRevoke
	g.claimPartitions(m)
	g.markUnsaved(keyCurrent, m.id)
}
