package consumergroup

import "slices"

// reconcile brings a member a step closer to its target. owned is what the member says that it has, nil if it does not
// say. A member that has something to give back stays in its epoch until it has. Then it enters the target's, and gets
// what is free; the rest follows as others give it back.
func (g *Group) reconcile(m *member, owned []Partition) {
	if (m.state == settled && m.epoch == g.target && !m.trimmed) || g.topics == nil {
		return
	}
	keep, drop := split(m.assigned, m.target)
	if m.state == revoking && owns(owned, m.giving) {
		if m.trimmed && len(drop) > 0 {
			g.hold(m, revoking, m.epoch, keep, join(m.giving, drop))
		}
		m.trimmed = false
		return
	}
	m.trimmed = false
	if owns(owned, drop) {
		m.givingDeadline = g.now + m.rebalanceTimeout
		g.due(m.givingDeadline)
		g.hold(m, revoking, m.epoch, keep, drop)
		return
	}
	next, state := make([]held, 0, len(m.target)), settled
	for _, p := range m.target {
		if len(keep) > 0 && keep[0].Partition == p {
			next = append(next, keep[0])
			keep = keep[1:]
		} else if owner := g.owners[p]; owner == nil || owner == m {
			next = append(next, held{p, g.target})
		} else {
			state = awaiting
		}
	}
	g.hold(m, state, g.target, next, nil)
}

// hold sets what a member has.
func (g *Group) hold(m *member, state memberState, epoch int32, assigned, giving []held) {
	if m.state == state && m.epoch == epoch && slices.Equal(m.assigned, assigned) && slices.Equal(m.giving, giving) {
		return
	}
	g.release(m)
	m.previous = m.epoch
	m.state, m.epoch, m.assigned, m.giving = state, epoch, assigned, giving
	for _, list := range [][]held{assigned, giving} {
		for _, h := range list {
			g.owners[h.Partition] = m
		}
	}
	g.changed(keyCurrent, m.id)
}
