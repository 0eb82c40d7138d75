//go:build integration

package model_test

import (
	"slices"
	"time"
)

// This file has the rules for Filter, TTL, DuplicateWindow and OrderByKey.

// isUnfinished says whether a queue still has to deal with a record, provided that the record exists. A queue that has
// no filter of its own yet goes by that of the caller.
func (m *model) isUnfinished(q *queue, r *record, caller filter) certainty {
	p := q.progressOf(r)
	if p.running {
		return surely
	}
	if !r.isFor(q.name) {
		return no
	}

	// The queue counts and lists the following records until it has read them, or has had the time to act.
	wanted := m.isWanted(q, r, caller)
	if p.wasWanted || r.onlyFor != "" {
		wanted = max(wanted, perhaps)
	}
	if m.isDuplicate(q, r) != no || m.hasExpired(r) != no || p.overtaken {
		wanted = atMostPerhaps(wanted)
	}
	return min(p.open, wanted)
}

// isPending is isUnfinished for a record that may be gone.
func (m *model) isPending(q *queue, r *record, caller filter) certainty {
	if q.progressOf(r).running {
		return max(r.exists, perhaps)
	}
	return min(r.exists, m.isUnfinished(q, r, caller))
}

// isWanted says whether a queue takes a record: a filter selects it, or it is a job, which no filter may skip.
func (m *model) isWanted(q *queue, r *record, caller filter) certainty {
	wanted := m.isSelected(q, r, caller)
	if s := q.subscriptions[r.topic]; s != nil && s.hasJobQueue && !s.placeholder {
		return max(wanted, perhaps, certain(!s.hasSubscriber))
	}
	return wanted
}

func (m *model) isSelected(q *queue, r *record, caller filter) certainty {
	s := q.subscriptions[r.topic]
	if s == nil || s.placeholder {
		return certain(caller.selects(r.number))
	}
	return s.wants[parity(r.number)]
}

// applyFilters notes that a queue may skip a record which no filter surely selects. A wider filter does not bring it
// back. If the record is a job, has failed or was redriven, it becomes a dead letter instead.
func (m *model) applyFilters(q *queue, r *record) {
	p := q.progressOf(r)
	wanted := m.isWanted(q, r, everything)
	if wanted != no {
		p.wasWanted = true
	}
	if wanted != surely { // a new leader reads the IDs again with the present filters
		p.remembered = false
	}
	s := q.subscriptions[r.topic]
	p.wasUnwanted = p.wasUnwanted || s.onlySenders
	if m.isSelected(q, r, everything) == surely || p.running || p.open == no || !r.isFor(q.name) {
		return
	}
	p.unwantedJob = p.unwantedJob || (wanted == surely && p.open == surely && r.exists == surely)
	p.open = perhaps
	p.wasUnwanted = true
	if p.wasTried || r.onlyFor != "" || s.hasJobQueue {
		q.addLetter(r, perhaps)
	}
}

// graceAtLeast is a little less than the time for which a queue keeps the messages of a filter whose receiver has left.
const graceAtLeast = 9 * time.Minute

// runGracePeriods lets time pass for the filters without a receiver. It counts only while other receivers run.
func (m *model) runGracePeriods(d time.Duration) {
	for _, q := range m.queues {
		othersRan := d
		if !q.hasReceiver() {
			othersRan = min(d, max(q.ghostsUntil.Sub(m.now), 0))
		}
		for _, s := range q.subscriptions {
			for f := range s.wants {
				if s.receiver != nil && s.receiver.target.filter.includes(f) {
					continue
				}
				s.unattended[f] += othersRan
				if s.unattended[f] > graceAtLeast {
					s.wants[f] = atMostPerhaps(s.wants[f])
				}
			}
		}
	}
}

func (f filter) includes(other filter) bool { return f == everything || f == other }

// expiryTakes is the time within which an expired message becomes a dead letter, with a margin.
const expiryTakes = 5 * time.Second

// hasExpired says whether a record's TTL has passed. A record may reach its topic a little later than it is due.
func (m *model) hasExpired(r *record) certainty {
	switch left := r.arrives.Add(m.ttl()).Sub(m.now); {
	case !r.mortal || left > 0:
		return no
	case left > -2500*time.Millisecond:
		return perhaps
	}
	return surely
}

// applyTTL dead-letters an expired record. That may be put off while a handler has the record, or its key is busy.
func (m *model) applyTTL(q *queue, r *record) {
	p := q.progressOf(r)
	if !r.mortal || p.open == no || !r.isFor(q.name) {
		return
	}
	s := q.subscriptions[r.topic]
	p.orphaned = p.orphaned || (s.abandoned && m.hasExpired(r) != no)
	if p.running || m.expiryAwaitsFetch(q, r) || m.isBehindKey(q, r) != no {
		p.stuckUntil = m.now
	}
	if p.running || m.hasExpired(r) == no {
		return
	}

	isLettered := min(r.exists, p.open, not(m.isDuplicate(q, r)))
	if m.isWanted(q, r, everything) != surely || s.placeholder {
		isLettered = min(isLettered, certain(p.wasWanted), perhaps)
	}
	q.addLetter(r, atMostPerhaps(isLettered))

	for _, since := range []time.Time{r.arrives.Add(m.ttl()), s.since, p.stuckUntil, m.lastOutage} {
		if m.now.Sub(since) < expiryTakes {
			return
		}
	}
	q.addLetter(r, isLettered)
	if isLettered == surely {
		q.finish(r)
	}
}

// expiryAwaitsFetch reports whether a record may expire only when a receiver would get it, and none would get it now.
func (m *model) expiryAwaitsFetch(q *queue, r *record) bool {
	p := q.progressOf(r)
	s := q.subscriptions[r.topic]
	if r.level > 0 && !s.hasPriority && s.receiver == nil && m.excepts(addedPriorityExpiresLate) {
		return true
	}
	needsFetch := (p.orphaned && m.excepts(orphanExpiresLate)) || (p.wasUnwanted && m.excepts(widenedFilterExpiresLate))
	isFetched := s.receiver != nil && s.receiver.target.filter.selects(r.number) && !q.paused && !p.retryAt.After(m.now)
	return needsFetch && !isFetched
}

// addLetter notes that a record has become a dead letter, or may have.
func (q *queue) addLetter(r *record, exists certainty) {
	p := q.progressOf(r)
	if exists == no {
		return
	}
	if p.letter == nil {
		p.letter = &letter{record: r}
		q.letters = append(q.letters, p.letter)
	}
	p.letter.exists = max(p.letter.exists, exists)
}

// finish ends a record that the queue has read. Its ID still counts for the duplicate window.
func (q *queue) finish(r *record) {
	p := q.progressOf(r)
	p.open = no
	p.running = false
	p.remembered = true
}

// precedes says whether a record is in the same log as a later one of its topic and key, and before it.
func (m *model) precedes(earlier, later *record) certainty {
	switch {
	case earlier.level != later.level || earlier.key != later.key:
		return no
	case m.topics[later.topic].resized || mayChangePlaces(earlier, later):
		return perhaps
	}
	return surely
}

// precedesWithID is precedes for two records with one ID. With different keys they may still share a partition.
func (m *model) precedesWithID(earlier, later *record) certainty {
	if earlier.id != later.id || earlier.level != later.level {
		return no
	}
	return max(m.precedes(earlier, later), perhaps)
}

// mayChangePlaces reports whether two records may be in their log in either order: delayed messages whose delays have
// ended at nearly the same time, and the copies of one redrive. One send keeps the order of a key, unless it has
// Replace, or its delay ends during an outage.
func mayChangePlaces(a, b *record) bool {
	if a.wasDelayed && b.wasDelayed {
		keepOrder := a.sent.Equal(b.sent) && a.key != "" && a.key == b.key && !a.overslept && !a.named && !a.isTick
		areSeparateSends := a.sentIn != b.sentIn && a.delay == 0 && b.delay == 0 && !a.overslept && !b.overslept
		return !keepOrder && !areSeparateSends && a.arrives.Sub(b.arrives).Abs() < 3*time.Second
	}
	return a.recordID.redrivenIn != 0 && a.recordID.redrivenIn == b.recordID.redrivenIn
}

// forEarlier returns the highest result of a function for the records that precede r, deleted ones included.
func (m *model) forEarlier(r *record, f func(earlier *record) certainty) (result certainty) {
	isPast := false
	for _, other := range m.topics[r.topic].records {
		if other == r {
			isPast = true
		} else if m.hasArrived(other) && (!isPast || mayChangePlaces(other, r)) {
			result = max(result, f(other))
		}
	}
	return result
}

// isOrdered reports whether a record is one of those of its key that run one after the other.
func (q *queue) isOrdered(r *record) bool {
	return r.key != "" && (q.ordered || r.orderedFor == q.name || r.job != "")
}

// isBlocked says whether a record waits for an earlier one with its key.
func (m *model) isBlocked(q *queue, r *record) certainty {
	mayBeOrdered := certain(q.isOrdered(r))
	if q.limited && r.key != "" && m.excepts(turnsWaitForOrder) {
		mayBeOrdered = max(mayBeOrdered, perhaps)
	}
	if mayBeOrdered == no {
		return no
	}
	return m.forEarlier(r, func(earlier *record) certainty {
		precedes := m.precedes(earlier, r)
		if precedes == no || !q.isOrdered(earlier) {
			return no
		}
		return min(mayBeOrdered, precedes, m.isPending(q, earlier, everything))
	})
}

// hasWindow reports whether a duplicate window applies to a record's ID: its sender's, or that of the receivers.
func (q *queue) hasWindow(r *record) bool {
	isExempt := r.named || r.isTick || r.job != "" || r.onlyFor != ""
	return !isExempt && (q.once || r.onceFor == q.name)
}

// isDuplicate says whether a queue skips a record because of its ID.
func (m *model) isDuplicate(q *queue, r *record) certainty {
	if !q.hasWindow(r) || q.progressOf(r).wasTried {
		return no
	}
	s := q.subscriptions[r.topic]
	hasReceiver := surely
	if s == nil || s.placeholder {
		hasReceiver = perhaps
	}
	return m.forEarlier(r, func(earlier *record) certainty {
		if !q.hasWindow(earlier) || !earlier.isFor(q.name) {
			return no
		}
		repeats := min(hasReceiver, m.precedesWithID(earlier, r), m.areWithinWindow(earlier, r), m.knowsID(q, earlier))
		if repeats != surely { // the two may be in either order, and the next line would then not end
			return repeats
		}
		return not(m.isDuplicate(q, earlier)) // a skipped copy opens no window
	})
}

func (m *model) areWithinWindow(a, b *record) certainty {
	switch excess := a.sent.Sub(b.sent).Abs() - m.duplicateWindow(); {
	case excess > time.Second:
		return no
	case excess > -time.Second:
		return perhaps
	}
	return surely
}

// knowsID says whether a queue has read a record's ID, or will read it before the later records. A queue keeps the
// record for as long as it needs the ID, because a new leader must read it again.
func (m *model) knowsID(q *queue, r *record) certainty {
	p := q.progressOf(r)
	if p.remembered {
		return surely
	}
	return max(perhaps, min(r.exists, p.open))
}

// redriveWindow is for how long a queue skips a second copy of a dead letter.
const redriveWindow = 5 * time.Minute

// idWindowEnd returns until when a queue skips a message that repeats a record's ID or dead letter. isKept is false if
// the queue remembers neither.
func (m *model) idWindowEnd(q *queue, r *record) (end time.Time, isKept bool) {
	if !q.once && r.onceFor != q.name && r.onlyFor != q.name {
		return time.Time{}, false
	}
	window := m.duplicateWindow()
	hasRedriven := slices.ContainsFunc(m.topics[r.topic].records, func(other *record) bool { return other.onlyFor == q.name })
	if hasRedriven && m.excepts(redrivenRecordsWait) {
		window = redriveWindow
	}
	return r.sent.Add(window), true
}

// mayBeRepeated says whether a queue may hold a record beyond the daily pass: a message can still repeat that very ID.
func (m *model) mayBeRepeated(q *queue, r *record) certainty {
	windowEnd, isKept := m.idWindowEnd(q, r)
	if !isKept {
		return no
	}
	hasWaitingCopy := slices.ContainsFunc(m.records(r.topic), func(other *record) bool {
		return other.id == r.id && (!m.hasArrived(other) || q.progressOf(other).open != no)
	})
	return atMostPerhaps(certain(hasWaitingCopy || m.now.Before(windowEnd.Add(2*time.Minute))))
}

// needsID says whether a queue may hold a record until the daily pass, because some message might repeat its ID, or a
// redrive its dead letter.
func (m *model) needsID(q *queue, r *record) certainty {
	windowEnd, isKept := m.idWindowEnd(q, r)
	if !isKept {
		return no
	}
	const margin = 10 * time.Second

	// The queue forgets an ID only after it has read all records that could repeat it.
	mayBeRepeated := slices.ContainsFunc(m.records(r.topic), func(other *record) bool {
		if m.hasArrived(other) {
			return q.progressOf(other).open != no
		}
		return other.sent.Before(windowEnd.Add(margin))
	})

	// After the window, and without a receiver, the broker may take six hours to notice that it has done so.
	p := q.progressOf(r)
	p.neededLate = p.neededLate || (mayBeRepeated && m.now.After(windowEnd))
	noticesLate := p.neededLate && q.subscriptions[r.topic].receiver == nil

	// Without a receiver, the broker forgets IDs at most once a minute, since that costs a write.
	forgottenBy := windowEnd.Add(margin)
	endsEarlier := func(other *record) bool { return other.sent.Before(r.sent) }
	if q.subscriptions[r.topic].receiver == nil && slices.ContainsFunc(m.topics[r.topic].records, endsEarlier) {
		forgottenBy = forgottenBy.Add(time.Minute)
	}
	return atMostPerhaps(certain(m.now.Before(forgottenBy) || mayBeRepeated || noticesLate))
}
