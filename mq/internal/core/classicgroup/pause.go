package classicgroup

import "strings"

// InOtherProcess reports whether a member's stored host lacks the name that a broker gives to its own process.
func InOtherProcess(clientHost string) bool { return strings.HasPrefix(clientHost, "/") }

// Paused implements fsm.Pausable.
func (g *Groups) Paused(millis int64) {
	for _, e := range g.sortedGroups {
		for _, m := range e.group.members {
			if InOtherProcess(m.clientHost) {
				m.heartbeatDeadline -= millis
			}
		}
	}
}
