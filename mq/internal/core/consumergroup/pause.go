package consumergroup

import "github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"

// Paused implements fsm.Pausable.
func (g *Groups) Paused(millis int64) {
	g.Groups.Paused(millis)

	for _, e := range g.sortedGroups {
		for _, m := range e.sortedMembers {
			if classicgroup.InOtherProcess(m.clientHost) {
				m.sessionDeadline -= millis
				e.scheduleTick(m.sessionDeadline)
			}
		}
	}

	for _, s := range g.shares.byName {
		for _, m := range s.members {
			if classicgroup.InOtherProcess(m.clientHost) && m.deadline != 0 {
				m.deadline = max(m.deadline-millis, 1)
				g.shares.noteDeadline(m.deadline)
			}
		}
	}
}
