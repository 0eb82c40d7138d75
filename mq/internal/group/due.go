package group

import "math"

// Due implements fsm.Timed.
func (g *Groups) Due() int64 {
	due := int64(math.MaxInt64)
	for _, e := range g.ordered {
		if !e.group.Idle() {
			due = min(due, e.group.due())
		}
	}
	return due
}

// due is when Tick next removes a member or ends a phase.
func (g *Group) due() int64 {
	due := int64(math.MaxInt64)
	switch g.state {
	case PreparingRebalance:
		due = g.joinDeadline
	case CompletingRebalance, Stable:
		due = g.syncDeadline
	}
	for _, p := range g.pending {
		due = min(due, p.deadline)
	}
	for _, m := range g.members {
		if !m.joining && !m.syncing {
			due = min(due, m.heartbeatDeadline)
		}
	}
	return due
}
