package consumergroup

// Due implements fsm.Timed.
func (g *Groups) Due() int64 {
	due := g.Groups.Due()
	for _, s := range g.shares.byName {
		for _, m := range s.members {
			due = min(due, max(m.deadline, g.shares.lookAt))
		}
	}
	for _, e := range g.ordered {
		due = min(due, e.next)
	}
	return due
}
