//go:build integration

package model_test

import (
	"slices"
	"time"
)

// This file has the rules for Message.Replace. A version is a record with Replace that was not redriven.

func (r *record) isVersion() bool { return r.named && r.onlyFor == "" }

// replaceBy removes the delayed records that a new one ends.
func (m *model) replaceBy(t *topic, newer *record) {
	t.records = slices.DeleteFunc(t.records, func(r *record) bool {
		keyFits := r.named || r.key == "" || r.key == newer.key
		if !newer.named || r.id != newer.id || !keyFits || r.delay == 0 || r.onlyFor != "" {
			return false
		}
		if r.arrives.Before(newer.sent.Add(-time.Second)) {
			return false
		}
		if mayBeDue := r.arrives.Before(m.now.Add(time.Second)); mayBeDue || newer.exists != surely {
			r.exists = atMostPerhaps(r.exists)
			return false
		}
		return true
	})
}

// isOlderVersion says whether a record is a version of the same job as a later one, and in the same log before it.
func (m *model) isOlderVersion(earlier, later *record) certainty {
	if !earlier.isVersion() || !later.isVersion() {
		return no
	}
	return m.precedesWithID(earlier, later)
}

// hasOlderVersion says whether an older version of a record is unfinished.
func (m *model) hasOlderVersion(q *queue, r *record) certainty {
	return m.forOlderVersions(q, r, func(*record) certainty { return surely })
}

// awaitsVersion says whether a record waits for an older version. One that waits for its retry makes way instead.
func (m *model) awaitsVersion(q *queue, r *record) certainty {
	return m.forOlderVersions(q, r, func(older *record) certainty {
		p := q.progressOf(older)
		return certain(p.running || !p.retryAt.After(m.now))
	})
}

// forOlderVersions says whether a condition holds for an unfinished older version of a record.
func (m *model) forOlderVersions(q *queue, r *record, holds func(older *record) certainty) certainty {
	if !r.isVersion() {
		return no
	}
	return m.forEarlier(r, func(earlier *record) certainty {
		isOlder := m.isOlderVersion(earlier, r)
		if isOlder == no {
			return no
		}
		return min(isOlder, holds(earlier), m.isPending(q, earlier, everything))
	})
}

// mayHaveNewerVersion reports whether a later version has arrived, which may have ended a record while that waited.
func (m *model) mayHaveNewerVersion(r *record) bool {
	return slices.ContainsFunc(m.arrived(r.topic), func(later *record) bool { return later != r && m.isOlderVersion(r, later) != no })
}

// newerVersions returns the records that may be newer versions of a record, and that no key may hold back.
func (m *model) newerVersions(q *queue, r *record) []*record {
	return only(m.arrived(r.topic), func(later *record) bool {
		follows := m.forEarlier(later, func(earlier *record) certainty { return certain(earlier == r) })
		if min(follows, m.isOlderVersion(r, later)) == no {
			return false
		}
		return m.isPending(q, later, everything) != no && !m.isHeldBack(q, later)
	})
}

// isHeldBack reports whether a record surely waits for its key. Before its first receiver a queue orders nothing.
func (m *model) isHeldBack(q *queue, r *record) bool {
	s := q.subscriptions[r.topic]
	return s != nil && !s.placeholder && m.isBlocked(q, r) == surely
}

// applyVersions notes that a version may end without its run, because a newer one is due.
func (m *model) applyVersions(q *queue, r *record) {
	p := q.progressOf(r)
	if !r.isVersion() || p.running || p.open == no || len(m.newerVersions(q, r)) == 0 {
		return
	}
	if p.retryAt.After(m.now) {
		p.overtaken = true
		q.addLetter(r, perhaps)
	} else if m.hasOlderVersion(q, r) != no && !m.isHeldBack(q, r) {
		p.open = perhaps
	}
}

// endOlderVersions is for a version that starts. No older one may run after it, and one that was waiting for its retry
// has become a dead letter.
func (m *model) endOlderVersions(q *queue, r *record) {
	for _, older := range m.topics[r.topic].records {
		if older == r {
			return
		}
		p := q.progressOf(older)
		if m.isOlderVersion(older, r) != surely || p.open == no || p.wasUnwanted || !older.isFor(q.name) {
			continue
		}
		if p.overtaken {
			q.addLetter(older, min(older.exists, p.open))
		}
		p.open = no
	}
}

// mayAwaitTurn reports whether a version may wait for its key's turn behind another job, and so for no version yet.
func (m *model) mayAwaitTurn(q *queue, r *record) bool {
	otherJobWaits := func(earlier *record) certainty {
		if m.isOlderVersion(earlier, r) != no || q.progressOf(earlier).running {
			return no
		}
		return min(m.precedes(earlier, r), m.isPending(q, earlier, everything))
	}
	return q.limited && m.forEarlier(r, otherJobWaits) != no
}

// dropWaitingVersions is for an idle receiver. Of the versions that wait for a running one, only the newest is left.
func (m *model) dropWaitingVersions(q *queue, receiver target) {
	waitsForRun := func(r *record) bool {
		conditions := m.conditions(q, r, receiver)
		isRunning := func(older *record) certainty { return certain(q.progressOf(older).running) }
		mayStart := weakest(conditions[skipConditions : len(conditions)-startConditions]).holds
		return mayStart == surely && m.forOlderVersions(q, r, isRunning) == surely && !m.mayAwaitTurn(q, r)
	}
	var waiting []*record
	for _, r := range only(m.arrived(receiver.topic), (*record).isVersion) {
		if !waitsForRun(r) {
			continue
		}
		for _, older := range waiting {
			if m.isOlderVersion(older, r) == surely && m.isPending(q, r, everything) == surely {
				q.progressOf(older).open = no
			}
		}
		waiting = append(waiting, r)
	}
}
