package sharepartition

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// Several queues may read one topic, and each takes only some of its records. When a group first reads a record, it
// admits the record or passes over it for good:
//
//   - A record may be addressed to one group, like a dead letter that is sent back to its queue. Only the group that
//     its HeaderQueue names (QueueHeaders.OnlyForGroup) admits it, and only once for each HeaderLetter.
//   - Any other record must match the group's KeyPattern and the filter of some receiver (a consumer of the queue).
//     It must not be hidden from the group (Skips), nor repeat a message id that the group has seen lately.
//
// admit decides, and remembers the id. rebuildIDs repeats that for records read earlier. Takes only asks.

// redriveWindow is the duplicate window for the copies of one dead letter, which an interrupted Redrive and the
// next one write. It is in milliseconds.
const redriveWindow = 5 * 60_000

// admit decides whether a record is for this group, and adds its id to recentIDs, the "duplicate window". key is the
// hash that orders the record, or 0. knownToMatch says that a running receiver's filter has already matched the record.
func (p *Partition) admit(now int64, r *share.Record, headers share.QueueHeaders, knownToMatch bool) (key uint64, ok bool) {
	if headers.OnlyForGroup == nil && !p.settings.KeyPattern.Matches(r) {
		return 0, false
	}

	// g says whether the record is ordered by key, and for how long its id counts. It is what the running receivers ask
	// for. If only receivers that have lately left want the record, admits adds what they asked for.
	g := p.settings.Guarantees()
	wanted := knownToMatch
	if !wanted {
		g, wanted = p.settings.Admits(r, headers)
	}
	g = p.withMark(g, headers.Asks)
	g.Ordered = g.Ordered || headers.Coalesce
	g.Turns = p.rotation != nil
	switch {
	case headers.OnlyForGroup != nil: // an addressed record need not be wanted
		if string(headers.OnlyForGroup) != p.group {
			return 0, false
		}
		headers.ID = headers.Letter // only another copy of its dead letter is a duplicate
		g.DuplicateWindow = redriveWindow
	case !wanted, headers.HasSkipHeader && share.Skips(r, p.group, p.Topic):
		return 0, false
	case headers.Replaces, headers.Coalesce, headers.Tick: // the id names a job that is meant to be sent again
		headers.ID = nil
	}

	if g.DuplicateWindow == 0 || len(headers.ID) == 0 {
		return orderingKey(g, r), true
	}
	duplicate := p.recentIDs.addAndCheck(share.Date{Now: now, History: p.Date.History}, r, headers, g)
	if duplicate {
		p.backlogs.noteDuplicate(r)
		if r.Offset >= p.firstUnread { // rebuildIDs must not count the record again
			p.stats.duplicates++
		}
		return 0, false
	}
	return orderingKey(g, r), true
}

func orderingKey(g share.Guarantees, r *share.Record) uint64 {
	if g.Turns || (g.Ordered && r.Key != nil) {
		return keyOf(r)
	}
	return 0
}

func keyOf(r *share.Record) uint64 { return share.KeyHash(r.Key) }

// rebuildIDs refills the duplicate window by admitting a page of records again. Each call moves idsReadTo towards
// firstUnread, the offset up to which the group had read already. There are two occasions:
//
//  1. A new leader starts with an empty window, since the ids are not saved.
//  2. The leader has read records without a fetch, say to cancel one before any receiver ran (p.provisional). A
//     receiver has since asked for other guarantees, so some may now be duplicates, or have to wait for their key.
func (p *Partition) rebuildIDs(now int64, page *share.Page) {
	records := page.Since(p.idsReadTo)
	// provisional.Under encodes the guarantees under which those records were read, and currentRules the present ones.
	hasReadAhead := p.provisional.Under != 0
	rulesChanged := hasReadAhead && p.provisional.Under != p.currentRules // occasion 2
	for i := 0; i < len(records) && records[i].Offset < p.firstUnread; i++ {
		r := &records[i]
		const knownToMatch = false
		key, admitted := p.admit(now, r, share.QueueHeadersOf(r, p.Topic), knownToMatch)
		if rulesChanged && r.Offset >= p.provisional.From {
			p.rejudge(r, key, admitted)
		}
	}
	p.idsReadTo = min(page.To, p.firstUnread)
	if !p.rereadsIDs() && len(p.recentIDs.list) == 0 { // no ForgetIDs will follow, and save that the records may go
		p.needsSave = true
	}
	if !rulesChanged {
		return
	}

	if p.idsReadTo == p.firstUnread { // this was the last page
		p.chainRejudged()
		p.provisional.Under = p.currentRules
		// Hold back deliveries until the result is saved: the next leader must agree on which records were deliverable.
		p.requeueChange = p.ForceChange() // the number of the save to wait for
	}
	p.pruneFree() // takes the cancelled and blocked records off the lists of deliverable ones
}

// withMark adds what a record's sender asks of the group. Marks count only from the first receiver on, since a record
// that no receiver will want must not make a wanted one a duplicate.
func (p *Partition) withMark(g share.Guarantees, mark []byte) share.Guarantees {
	if mark == nil || p.settings.HasOnlyPlaceholders() {
		return g
	}
	return g.With(share.ParseMark(mark, p.group))
}
