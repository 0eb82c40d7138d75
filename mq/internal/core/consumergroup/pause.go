package consumergroup

import "github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"

// Paused implements fsm.Pausable for classic groups, groups of KIP-848 and share groups. It reports that the broker's
// process has stood still for millis, for example in a debugger. The groups' clock leaves that time out, so members in
// the same process keep their sessions. Members in other processes kept running, so for them the time must count:
// Paused makes their deadlines earlier by millis.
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
