package share

// Other groups may read the same topic, so a purge removes nothing from the log. It only finishes records for one
// group. In an ordered group, the unfinished records of each key form a chain, of which only the first can be locked.
// A purge cuts each chain after that first record, which still blocks the key's future records while it runs.

// Purge finishes, without dead letters, every record that the group has read or that lies below end, except those that
// are locked or given up. It returns the number of purged records that the group had read, and the first offset that it
// had not read. To save the purge, the caller calls ForceChange and waits for that change, twice: a record whose
// release is being saved is finished only after that.
func (p *Partition) Purge(end int64) (purged, unread int64) {
	p.stats.dropped = 0
	purged = p.trimBacklogs(p.firstUnread)
	for i := range p.entries {
		e := &p.entries[i]
		if e.phase == gone {
			continue
		}
		e.nextOfKey = 0
		if e.phase == blocked { // finishing it must not free a later record of its key
			e.key = 0
			p.setFate(e, Done, 0)
			if !e.cancelled {
				purged++
			}
			continue
		}
		if e.key != 0 {
			p.lastOfKey[e.key] = e.offset
		}
		if e.awaitsDelivery() {
			p.setFateWhenFree(e, Done)
			purged++
		}
	}

	p.pruneFree()
	unread = p.firstUnread
	p.firstUnread = max(unread, end)
	p.needsSave = true
	if p.settings.longestWindow() == 0 { // otherwise the ids of the purged records are still to be read
		p.idsReadTo = p.firstUnread
	}
	return purged, unread
}
