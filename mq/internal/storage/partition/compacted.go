package partition

// compacted is what is known of a log's compaction: part of the meta file. The
// zero value is that of a log that never was.
type compacted struct {
	// done: no record below it is superseded by another one below it.
	done int64
	// The values before the tombstones below tombstones were gone at the time
	// since (milliseconds), so that these tombstones may go DeleteRetention later;
	// 0: none wait for that.
	tombstones, since int64
	// erased: see Partition.Erased.
	erased int64
}

// fields are the fields in the order of the file.
func (c *compacted) fields() []*int64 { return []*int64{&c.done, &c.tombstones, &c.since, &c.erased} }

func (c *compacted) valid() bool {
	return c.done >= 0 && c.tombstones >= 0 && c.tombstones <= c.done && c.erased >= 0
}

// ripe returns the offset below which tombstones have stayed for long enough at now, or 0.
func (c *compacted) ripe(now, deleteRetention int64) int64 {
	if now-c.since < deleteRetention {
		return 0
	}
	return c.tombstones
}

// cut is what holds when the log ends at end, and others' records may follow.
func (c compacted) cut(end int64) compacted {
	c.done, c.tombstones, c.erased = min(c.done, end), min(c.tombstones, end), min(c.erased, end)
	if c.tombstones == 0 {
		c.since = 0
	}
	return c
}

// Erased is an offset below which tombstones may be missing. The values that they
// deleted are gone too, here; a follower whose log ends below Erased may still
// have them, and would bring them back when it leads. It has to copy the log anew:
// what it copies has no such value, and its own Erased is the leader's then.
func (p *Partition) Erased() int64 { return p.erased.Load() }

// DirtyBytes is the size of the full segments that wait to be compacted.
func (p *Partition) DirtyBytes() (n int64) {
	l := p.log.Load()
	if l == nil || !p.settings.Load().Compacts {
		return 0
	}
	p.upkeep.lock()
	defer p.upkeep.unlock()
	for _, s := range l.Segments() {
		if s.Sealed && int64(s.Last) >= p.meta.done {
			n += s.Bytes
		}
	}
	return n
}
