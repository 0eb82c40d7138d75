package partition

// compacted is the progress of a log's compaction, as the meta file stores it. It is zero for a log that was never
// compacted.
type compacted struct {
	// done is the offset below which each key has at most one record.
	done int64
	// The tombstones below the offset tombstones may be removed DeleteRetention after the time since, in milliseconds,
	// when their values were gone. Both are 0 if no tombstone waits.
	tombstones, since int64
	// erased: see Partition.Erased.
	erased int64
}

// fields are the fields in the order of the file.
func (c *compacted) fields() []*int64 { return []*int64{&c.done, &c.tombstones, &c.since, &c.erased} }

func (c *compacted) valid() bool {
	return c.erased >= 0 && 0 <= c.tombstones && c.tombstones <= c.done
}

// expiredBelow returns the offset below which tombstones have stayed for long enough at now, or 0.
func (c *compacted) expiredBelow(now, deleteRetention int64) int64 {
	if now-c.since < deleteRetention {
		return 0
	}
	return c.tombstones
}

// cut returns the progress that is left after the log is truncated to end.
func (c compacted) cut(end int64) compacted {
	c.done, c.tombstones, c.erased = min(c.done, end), min(c.tombstones, end), min(c.erased, end)
	if c.tombstones == 0 {
		c.since = 0
	}
	return c
}

// Erased returns the offset below which compaction may have removed tombstones. A follower whose log ends below it may
// still have the values that they deleted, and would bring them back as a leader. Such a follower copies the log anew,
// and takes over the leader's Erased.
func (p *Partition) Erased() int64 { return p.store.erased.Load() }
