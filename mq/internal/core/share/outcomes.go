package share

// Outcomes counts how deliveries and records have ended.
type Outcomes struct {
	Handled, Failed, Dropped int64 // as in Tally
	Duplicates, Coalesced    int64 // records that were skipped, for their id or as covered copies
}

// Outcomes returns the counts. Dropped begins at the saved state's, and a purge resets it.
func (p *Partition) Outcomes() Outcomes {
	return Outcomes{
		Handled: p.stats.handled, Failed: p.stats.failed, Dropped: p.stats.dropped,
		Duplicates: p.stats.duplicates, Coalesced: p.stats.coalesced,
	}
}
