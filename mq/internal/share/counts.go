package share

// CountsTag is a tagged field of DescribeShareGroupOffsets. In a request it asks a broker about the partitions that it serves to members just now,
// instead of the stored offsets. In each partition of the answer it holds a Counts, in JSON.
const CountsTag = 10_000

// Counts counts the unfinished records that a group has read in a partition.
type Counts struct {
	Locked   int `json:"locked"`
	Retrying int `json:"retrying"` // wait for their next delivery
	Blocked  int `json:"blocked"`  // wait behind a record of the same key
	Dying    int `json:"dying"`    // their dead letter is not written yet
	// RetryMillis is how long it is until the first of Retrying is due.
	RetryMillis int64 `json:"retryMillis"`
	// The oldest lock, if there is any: its record, its age and its member.
	LockOffset int64  `json:"lockOffset,string"`
	LockMillis int64  `json:"lockMillis"`
	LockMember string `json:"lockMember"`
}

// Counts counts the records, and returns the holder of the oldest lock for the caller to name.
func (p *Partition) Counts(now int64) (c Counts, oldest Holder) {
	for i := range p.entries {
		switch e := &p.entries[i]; e.phase {
		case locked:
			if c.Locked++; c.Locked == 1 || now-e.since > c.LockMillis {
				c.LockOffset, c.LockMillis, oldest = e.offset, now-e.since, e.holder
			}
		case waiting:
			if c.Retrying++; c.Retrying == 1 || e.due-now < c.RetryMillis {
				c.RetryMillis = e.due - now
			}
		case blocked:
			c.Blocked++
		case dying:
			c.Dying++
		}
	}
	return c, oldest
}
