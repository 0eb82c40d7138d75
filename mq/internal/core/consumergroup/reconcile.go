package consumergroup

import "slices"

// Members learn of a new target assignment at different times, yet a partition must never have two owners. Each member
// therefore moves to its target in steps, on its own heartbeats:
//  1. If it owns partitions outside its target, it is told to revoke them, and stays in its epoch.
//  2. Once it reports that it has revoked them, it enters the target's epoch and gets the partitions that are free.
//  3. It gets the remaining partitions as their owners revoke them.

// reconcile moves a member one step towards its target. owned lists the partitions that the member reports, and is nil
// if its heartbeat omits them.
func (g *Group) reconcile(m *member, owned []Partition) {
	reconciled := m.state == settled && m.epoch == g.targetEpoch && !m.targetTrimmed
	if reconciled || g.topics == nil {
		return
	}

	keep, drop := splitByTarget(m.assigned, m.target)
	if m.state == revoking && mayOwnAny(owned, m.toRevoke) {
		if m.targetTrimmed && len(drop) > 0 {
			g.setAssignment(m, revoking, m.epoch, keep, mergePartitions(m.toRevoke, drop))
		}
		m.targetTrimmed = false
		return
	}
	m.targetTrimmed = false
	if mayOwnAny(owned, drop) {
		m.revokeDeadline = g.now + m.rebalanceTimeout
		g.scheduleTick(m.revokeDeadline)
		g.setAssignment(m, revoking, m.epoch, keep, drop)
		return
	}

	next := make([]ownedPartition, 0, len(m.target))
	state := settled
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
	for _, list := range [][]ownedPartition{assigned, toRevoke} {
		for _, h := range list {
			g.owners[h.Partition] = m
		}
	}
	g.markUnsaved(keyCurrent, m.id)
}
