package share

// Outcomes counts how deliveries and records have ended.
type Outcomes struct {
	Handled, Failed, Dropped int64 // as in Tally
	Duplicates, Coalesced    int64 // records that were skipped, for their id or as covered copies
}
