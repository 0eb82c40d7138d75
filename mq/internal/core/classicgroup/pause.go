package classicgroup

import "strings"

// InOtherProcess reports whether a member runs outside the broker's process. Its stored host is then "/HOST", as in
// Kafka, and otherwise "PROCESS/HOST".
func InOtherProcess(clientHost string) bool { return strings.HasPrefix(clientHost, "/") }

// Paused implements fsm.Pausable. It reports that the broker's process has stood still for millis, for example in a
// debugger. The groups' clock leaves that time out, so members in the same process, which could send no heartbeats,
// keep their sessions. Members in other processes kept running, so for them the time must count: Paused makes their
// deadlines earlier by millis.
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
