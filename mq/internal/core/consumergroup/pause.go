package consumergroup

import "github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"

// Paused implements fsm.Pausable. The groups' time stood still while the broker's process was paused. Members in other
// processes kept running, so the pause is taken off their sessions.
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
				m.deadline = max(m.deadline-millis, 1) // 0 would mean that the session has not begun
				g.shares.noteDeadline(m.deadline)
			}
		}
	}
}
