package consumergroup

// A dead member keeps its partitions until its session ends, and nobody consumes them meanwhile. The other members see
// no sign of that, so the coordinator reports a member whose heartbeat is overdue.

// overdueAfter is how late a heartbeat may be before that is reported, in milliseconds.
const overdueAfter = 5000

// Overdue describes a member that owns partitions and sends no heartbeats.
type Overdue struct {
	Group, ClientID string
	Partitions      int
	// SessionLeft is the time until the other members get the partitions, in milliseconds.
	SessionLeft int64
}

// expectHeartbeat records that a member's next heartbeat is due after interval. Classic members are not watched,
// because the coordinator does not know their intervals.
func (g *Group) expectHeartbeat(m *member, interval int64) {
	if g.cfg.OnOverdue == nil || m.classic() {
		return
	}
	m.overdueAt = g.now + interval + overdueAfter
	g.scheduleTick(m.overdueAt)
}

// reportIfOverdue reports a member once, when its heartbeat is overdue and another member could take its partitions. A
// static member that has announced its restart is not overdue.
func (g *Group) reportIfOverdue(m *member) {
	if m.overdueAt == 0 || m.epoch == PauseEpoch {
		return
	}
	if g.now < m.overdueAt {
		g.scheduleTick(m.overdueAt)
		return
	}

	owned := len(m.assigned) + len(m.toRevoke)
	if owned == 0 || len(g.sortedMembers) == 1 { // a member that joins later causes another tick
		return
	}
	m.overdueAt = 0
	g.cfg.OnOverdue(Overdue{Group: g.name, ClientID: m.clientID, Partitions: owned, SessionLeft: max(m.nextDeadline()-g.now, 0)})
}
