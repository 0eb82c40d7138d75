package partition

// compacted is the progress of a log's compaction, as the meta file stores it. It is zero for a log that was never
// compacted.
type compacted struct {
	// done is the offset below which each key has at most one record.
	done int64
	// tombstones is an offset, and since is the time in milliseconds at which compaction had removed the values that
	// the tombstones below it delete. Those tombstones may be removed DeleteRetention later. Both are 0 if no tombstone
	// waits.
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

// Erased returns the offset below which compaction may have removed tombstones; the Eraser does not affect it. A
// follower whose log ends below this offset may still have the values that those tombstones deleted, and would bring
// them back as a leader. Such a follower copies the log anew, and takes over the leader's offset.
func (p *Partition) Erased() int64 { return p.store.erased.Load() }
