package share

// Outcomes counts how deliveries and records have ended. Its fields are those of Tally.
type Outcomes struct{ Handled, Failed, Dropped int64 }

// Outcomes returns the counts. Dropped begins at the saved state's, and a purge resets it.
func (p *Partition) Outcomes() Outcomes {
	return Outcomes{Handled: p.stats.handled, Failed: p.stats.failed, Dropped: p.stats.dropped}
}
