package partition

// compacted is the progress of a log's compaction, as the meta file stores it. It is zero for a log that was never
// compacted.
type compacted struct {
	// compactedBelow is the offset below which each key has at most one record.
	compactedBelow int64
	// tombstonesBelow is an offset, and tombstonesSince is the time in milliseconds at which compaction had removed the
	// values that the tombstones below it delete. Those tombstones may be removed DeleteRetention later. Both are 0 if
	// no tombstone waits.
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

// Erased returns the offset below which compaction may have removed tombstones; the Eraser does not affect it. A
// follower whose log ends below this offset may still have the values that those tombstones deleted, and would bring
// them back as a leader. Such a follower copies the log anew, and takes over the leader's offset.
func (p *Partition) Erased() int64 { return p.store.erased.Load() }
