package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// A purge empties a queue. Other groups may read the same topic, so it removes nothing from the log: it only marks the
// records as finished (the fate Done) for this group.
//
// The group has read the log up to firstUnread, and has an entry in memory for each unfinished record below that. In an
// ordered group the entries of one key form a chain, linked by nextOfKey and ending at lastOfKey, in which all but the
// first are blocked. The later records of a very busy key have no entries; they are the key's backlog.
//
//	record                          what the purge does
//	unread, and below end           skips it, by raising firstUnread
//	in a backlog                    drops the backlog
//	blocked                         takes it out of its chain, and finishes it
//	deliverable, or awaits a retry  finishes it
//	behind an older version         finishes it
//	released, but not saved yet     finishes it after that save
//	reserved, and must run apart    cancels it: it blocks its key until the reservation ends, or its member knows
//	locked by a member              nothing: it runs on, and still blocks future records of its key
//	given up                        nothing: it still gets its dead letter

// Purge finishes the records as the table above says, without dead letters. purged counts those that the group had
// read. unread is the former firstUnread, from which the caller can count the skipped ones.
//
// The caller first reads ahead to LastReservedUnread, since a skipped record would not block its key.
//
// To make the purge durable, the caller calls ForceChange and waits for that save, twice. The first save completes the
// releases that were under way, and the second finishes those records.
func (p *Partition) Purge(end int64) (purged, unread int64) {
	p.stats.dropped = 0 // a purge also resets the count of lost records that administrators see
	purged = p.trimBacklogs(p.firstUnread)
	for i := range p.entries {
		e := &p.entries[i]
		if e.phase == gone { // finished already
			continue
		}
		e.nextOfKey = 0
		if e.phase == blocked { // finishing it must not free a later record of its key
			e.key = 0
			e.link = share.UntilFinished
			p.setFate(e, share.Done, noDue)
			if !e.cancelled {
				purged++
			}
			continue
		}
		if e.isChained() { // the first entry of a chain is now its last too
			p.lastOfKey[e.key] = e.offset
		}
		if e.awaitsDelivery() {
			p.discard(e)
			purged++
		}
	}

	p.pruneFree()
	hasIDs := p.longestWindow() > 0 || p.rereadsIDs()
	unread = p.firstUnread
	p.firstUnread = max(unread, end)
	p.needsSave = true
	// A group with a duplicate window must still read the message ids of the skipped records, to recognize their
	// repeats. Any other group skips the ids too.
	if !hasIDs {
		p.idsReadTo = p.firstUnread
	}
	return purged, unread
}
