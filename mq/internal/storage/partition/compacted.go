package partition

// compacted is the progress of a log's compaction, as the meta file stores it. It is zero for a log that was never
// compacted.
//
// Tombstones must stay for DeleteRetention, so that consumers see them. Say a run at noon compacts up to offset 500,
// and keeps some tombstones. It sets compactedBelow and tombstonesBelow to 500, and tombstonesSince to noon. Later runs
// raise only compactedBelow, until DeleteRetention has passed. The next run then removes the tombstones below 500, and
// starts the wait for those that it keeps.
type compacted struct {
	// compactedBelow is the offset below which each key has at most one record.
	compactedBelow int64
	// The tombstones below the offset tombstonesBelow have been waiting for their removal since the time
	// tombstonesSince, in milliseconds. Both are 0 if no tombstone waits.
	tombstonesBelow, tombstonesSince int64
	// erased is the offset below which compaction may have removed tombstones; see Partition.Erased.
	erased int64
}

// fields are the fields in the order of the file.
func (c *compacted) fields() []*int64 {
	return []*int64{&c.compactedBelow, &c.tombstonesBelow, &c.tombstonesSince, &c.erased}
}

func (c *compacted) valid() bool {
	return c.erased >= 0 && 0 <= c.tombstonesBelow && c.tombstonesBelow <= c.compactedBelow
}

// expiredBelow returns the offset below which tombstones have stayed for long enough at now, or 0.
func (c *compacted) expiredBelow(now, deleteRetention int64) int64 {
	if now-c.tombstonesSince < deleteRetention {
		return 0
	}
	return c.tombstonesBelow
}

// truncatedTo returns the progress that is left after the log is truncated to end.
func (c compacted) truncatedTo(end int64) compacted {
	c.compactedBelow = min(c.compactedBelow, end)
	c.tombstonesBelow = min(c.tombstonesBelow, end)
	c.erased = min(c.erased, end)
	if c.tombstonesBelow == 0 {
		c.tombstonesSince = 0
	}
	return c
}

// Erased returns the offset below which compaction may have removed tombstones. Despite its name, it has nothing to do
// with the type Eraser.
//
// A follower whose log ends below the leader's Erased may have a value whose tombstone it can no longer fetch. As a
// leader it would bring that value back. So such a follower copies the log anew, and adopts the leader's Erased.
func (p *Partition) Erased() int64 { return p.store.erased.Load() }
