package classicgroup

import "strings"

// InOtherProcess reports whether a member runs outside the broker's process. Its stored host is then "/HOST", as in
// Kafka, and otherwise "PROCESS/HOST".
func InOtherProcess(clientHost string) bool { return strings.HasPrefix(clientHost, "/") }

// Paused implements fsm.Pausable. The groups' time stood still while the broker's process was paused. Members in other
// processes kept running, so the pause is taken off their sessions.
func (g *Groups) Paused(millis int64) {
	if loading := g.loadedSnapshots != nil; loading { // the first Tick builds the groups and starts their sessions
		return
	}
	for _, e := range g.sortedGroups {
		for _, m := range e.group.members {
			if InOtherProcess(m.clientHost) {
				m.heartbeatDeadline -= millis
			}
		}
	}
}
