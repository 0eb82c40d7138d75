package share

import (
	"hash/fnv"
	"strconv"
)

// Several queues may read one topic, and each takes only some of its records. When a group first reads a record, it
// admits the record or passes over it for good:
//
//   - A record with a HeaderQueue, such as a redriven dead letter, is admitted by the named group only.
//   - Any other record must match the group's KeyPattern and some receiver's filter, must have no HeaderSkip for the
//     group, and must not be a duplicate.
//
// queueHeaders.onlyForGroup is the value of HeaderQueue. A HeaderSkip names a group that was purged or deleted while
// the record was delayed. The duplicate window (recentIDs) holds the message ids that the group has seen lately.
// Guarantees are what receivers ask for, such as order by key and the length of that window.

// admit decides whether a record is for this group, and adds its id to the duplicate window. key is the hash that
// orders the record, or 0. knownToMatch says that a running receiver's filter has already matched the record.
func (p *Partition) admit(now int64, r *Record, headers queueHeaders, knownToMatch bool) (key uint64, ok bool) {
	if headers.onlyForGroup == nil && !p.settings.KeyPattern.matches(r) {
		return 0, false
	}

	g := p.settings.guarantees()
	wanted := knownToMatch
	if !wanted {
		g, wanted = p.settings.anyReceiverWants(r, headers)
	}
	if headers.onlyForGroup != nil {
		if string(headers.onlyForGroup) != p.group {
			return 0, false
		}
		return g.orderingKey(r), true
	}

	hidden := headers.hasSkipHeader && Skips(r, p.group, p.Topic)
	if hidden || !wanted {
		return 0, false
	}
	checksID := g.DuplicateWindow > 0 && len(headers.id) > 0
	if !checksID {
		return g.orderingKey(r), true
	}
	duplicate := p.recentIDs.addAndCheck(Date{now, p.Date.History}, r, headers, g)
	if duplicate {
		p.backlogs.noteDuplicate(r)
		return 0, false
	}
	return g.orderingKey(r), true
}

// orderingKey returns keyOf a record, or 0 if the guarantees include no order.
func (g Guarantees) orderingKey(r *Record) uint64 {
	if !g.Ordered {
		return 0
	}
	return keyOf(r)
}

// keyOf returns the hash by which a record is ordered, or 0 if it has no key. Two keys with the same hash merely wait
// for each other.
func keyOf(r *Record) uint64 {
	if r.Key == nil {
		return 0
	}
	h := fnv.New64a()
	_, _ = h.Write(r.Key)
	return max(h.Sum64(), 1)
}

// rebuildIDs rebuilds the previous leader's duplicate window from a page of the log, by admitting its records again.
//
// The records from provisional.From on were read without a fetch, for example to expire one, perhaps before any
// receiver had asked for guarantees. provisional.Under identifies the guarantees of that time, or is 0 without such
// records. If the present ones (currentRules) differ, rebuildIDs judges those records again.
func (p *Partition) rebuildIDs(now int64, page *Page) {
	records := page.Since(p.idsReadTo)
	rejudges := p.provisional.Under != 0 && p.provisional.Under != p.currentRules
	for i := 0; i < len(records) && records[i].Offset < p.firstUnread; i++ {
		r := &records[i]
		const knownToMatch = false
		key, admitted := p.admit(now, r, queueHeadersOf(r, p.Topic), knownToMatch)
		if rejudges && r.Offset >= p.provisional.From {
			p.rejudge(r, key, admitted)
		}
	}
	p.idsReadTo = min(page.To, p.firstUnread)
	if !rejudges {
		return
	}

	p.pruneFree()
	if p.idsReadTo == p.firstUnread {
		p.provisional.Under = p.currentRules
		// Deliveries wait for this change: after a crash, the next leader must agree on which entries were free.
		p.requeueChange = p.ForceChange()
	}
}

// Takes reports whether a record of a topic is for the group, unless it is a duplicate.
func (s *Settings) Takes(group, topic string, r *Record) bool {
	headers := queueHeadersOf(r, topic)
	if headers.onlyForGroup != nil {
		return string(headers.onlyForGroup) == group
	}
	if !s.KeyPattern.matches(r) {
		return false
	}
	_, wanted := s.anyReceiverWants(r, headers)
	return wanted && !(headers.hasSkipHeader && Skips(r, group, topic))
}

// Selection returns a text that differs for settings under which Takes may differ.
func (s *Settings) Selection() string {
	filter, _ := s.Filter.Text() // it was checked when it was parsed
	return strconv.FormatUint(s.configsHash, 36) + strconv.FormatBool(s.Committed) + filter + string(s.KeyPattern)
}

// Skips reports whether a record of a topic has a HeaderSkip that counts for the group.
// Records get copied with their headers, so a HeaderSkip is void if a later header shows that the record is a dead
// letter, or was written for another topic.
func Skips(r *Record, group, topic string) (skips bool) {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		switch key := string(k); {
		case key == HeaderSkip && string(v) == group:
			skips = true
		case key == LetterGroup, key == HeaderQueueTopic && string(v) != topic: // the record is a copy
			skips = false
		}
	}
	return skips
}
